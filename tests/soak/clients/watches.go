package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// event is a change as a watch delivers it. Values are never written twice.
type event struct {
	key, state string // The state is the value, or "deleted".
	revision   int64
}

// watch records the events of all keys under a prefix.
type watch struct {
	mu       sync.Mutex
	events   []event
	complete int64 // All events up to this revision were received.
	err      error
	ended    bool
}

// startWatch returns once the watch is created. Revision 0 means the current revision.
func startWatch(ctx context.Context, client *clientv3.Client, prefix string, from int64) *watch {
	w := &watch{}
	created := make(chan struct{})
	responses := client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(from),
		clientv3.WithCreatedNotify())
	go func() {
		for response := range responses {
			if response.Created {
				// Created is repeated after each reconnection.
				select {
				case <-created:
				default:
					close(created)
				}
			}
			w.add(response)
		}
		w.mu.Lock()
		w.ended = true
		w.mu.Unlock()
	}()
	select {
	case <-created:
	case <-time.After(patience):
	}
	return w
}

func (w *watch) add(response clientv3.WatchResponse) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := response.Err(); err != nil {
		w.err = err
	}
	if response.IsProgressNotify() {
		w.complete = response.Header.Revision
	}
	for _, e := range response.Events {
		state := string(e.Kv.Value)
		if e.Type == clientv3.EventTypeDelete {
			state = "deleted"
		}
		w.events = append(w.events, event{string(e.Kv.Key), state, e.Kv.ModRevision})
	}
}

// until waits for a change of key, or the end of the watch, and returns the earlier events.
func (w *watch) until(key string) ([]event, error) {
	for started := time.Now(); time.Since(started) < patience; time.Sleep(10 * time.Millisecond) {
		w.mu.Lock()
		events, err, ended := w.events, w.err, w.ended
		w.mu.Unlock()
		for i, e := range events {
			if e.key == key {
				return events[:i], err
			}
		}
		if err != nil || ended {
			return events, fmt.Errorf("the watch ended: %w", err)
		}
	}
	return w.events, fmt.Errorf("%s did not arrive within %v", key, patience)
}

// watched compares the events of a watch with the actual history.
type watched struct {
	Error    string   `json:"error,omitempty"`
	Events   int      `json:"events"`
	Stale    int      `json:"stale"`    // Keys whose last state was never received.
	Skipped  int      `json:"skipped"`  // States before the last one that were never received.
	Repeated int      `json:"repeated"` // States that were received twice.
	Back     int      `json:"back"`     // Events that arrived after a later one.
	Unknown  int      `json:"unknown"`  // States that the key did not have then.
	Examples []string `json:"examples,omitempty"`
}

func (w *watched) note(count *int, what string, e event) {
	*count++
	if what != "repeated" && len(w.Examples) < 10 {
		w.Examples = append(w.Examples, fmt.Sprint(what, " ", e))
	}
}

func compare(happened, received []event) watched {
	result := watched{Events: len(received)}
	states := map[string][]event{} // The states of each key that were not received yet.
	for _, e := range happened {
		all := states[e.key]
		if len(all) == 0 || all[len(all)-1].state != e.state {
			states[e.key] = append(all, e)
		}
	}
	known := map[string]string{}
	revision := int64(0)
	for _, e := range received {
		if e.revision < revision {
			result.note(&result.Back, "back", e)
		}
		revision = max(revision, e.revision)
		if known[e.key] == e.state {
			result.note(&result.Repeated, "repeated", e)
			continue
		}
		known[e.key] = e.state
		rest := states[e.key]
		at := slices.IndexFunc(rest, func(other event) bool { return other.state == e.state })
		if at < 0 {
			result.note(&result.Unknown, "unknown", e)
			continue
		}
		for _, skipped := range rest[:at] {
			result.note(&result.Skipped, "skipped", skipped)
		}
		states[e.key] = rest[at+1:]
	}
	for _, rest := range states {
		if len(rest) > 0 {
			result.note(&result.Stale, "stale", rest[len(rest)-1])
		}
	}
	return result
}
