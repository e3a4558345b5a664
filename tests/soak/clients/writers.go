package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// writer puts a new key every few milliseconds.
type writer struct {
	client       *clientv3.Client
	stop         chan struct{}
	done         chan struct{}
	acknowledged []string
	errors       map[string]int
	last         time.Time
	pause        time.Duration // The longest time between two writes that were acknowledged.
}

func startWriter(ctx context.Context, client *clientv3.Client) *writer {
	w := &writer{client: client, stop: make(chan struct{}), done: make(chan struct{}),
		errors: map[string]int{}, last: time.Now()}
	go func() {
		defer close(w.done)
		for number := 0; ; number++ {
			select {
			case <-w.stop:
				return
			case <-time.After(3 * time.Millisecond):
			}
			w.put(ctx, fmt.Sprintf("%swriter/%06d", changes, number))
		}
	}()
	return w
}

func (w *writer) put(ctx context.Context, key string) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	if _, err := w.client.Put(ctx, key, "there"); err != nil {
		w.errors[err.Error()]++
		return
	}
	w.acknowledged = append(w.acknowledged, key)
	w.pause = max(w.pause, time.Since(w.last))
	w.last = time.Now()
}

type written struct {
	Acknowledged int            `json:"acknowledged"`
	Lost         int            `json:"lost"`
	PauseMillis  int64          `json:"pause_ms"`
	Errors       map[string]int `json:"errors"`
}

// end stops the writer, and checks that each acknowledged write exists.
func (w *writer) end(ctx context.Context) (written, error) {
	close(w.stop)
	<-w.done
	result := written{len(w.acknowledged), 0, w.pause.Milliseconds(), w.errors}
	found, err := w.client.Get(ctx, changes+"writer/", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return result, err
	}
	exists := map[string]bool{}
	for _, kv := range found.Kvs {
		exists[string(kv.Key)] = true
	}
	for _, key := range w.acknowledged {
		if !exists[key] {
			result.Lost++
		}
	}
	return result, nil
}

// burst changes 200 keys with 16 goroutines, at full speed.
func burst(ctx context.Context, client *clientv3.Client, name string, count int) error {
	const writers = 16
	errs := make(chan error, writers)
	var all sync.WaitGroup
	for i := range writers {
		all.Add(1)
		go func() {
			defer all.Done()
			for number := range count / writers {
				key := func() string { return fmt.Sprintf("%s%03d", changes, rand.IntN(200)) }
				value := fmt.Sprintf("%s %d %d", name, i, number)
				var err error
				switch rand.IntN(10) {
				case 0:
					_, err = client.Delete(ctx, key())
				case 1:
					one := key()
					_, err = client.Txn(ctx).Then(clientv3.OpPut(one, value),
						clientv3.OpPut(one+"/more", value)).Commit()
				default:
					_, err = client.Put(ctx, key(), value)
				}
				if err != nil {
					errs <- err
					return
				}
			}
		}()
	}
	all.Wait()
	close(errs)
	return <-errs
}
