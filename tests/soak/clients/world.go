package main

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"etcd-syncer/clients/forwarder"
)

// world has all clients that share one address.
type world struct {
	ctx     context.Context
	access  access
	address *forwarder.Forwarder
	watches *forwarder.Forwarder // A second address, for the watches that fall behind.
	direct  *clientv3.Client     // Always connects to the primary.
	client  *clientv3.Client
	bursts  int
	moved   time.Time

	changes, quiet *watch
	writer         *writer
	held, orphaned *lock
	vote           *vote
	happened       []event // The primary's history.
	first          int64   // The first revision that the watches must receive.
	last           int64   // The primary's last revision.
}

type report struct {
	Changes  watched `json:"changes"`
	Quiet    watched `json:"quiet"`
	Writer   written `json:"writer"`
	Held     locked  `json:"held"`
	Orphaned locked  `json:"orphaned"`
	Election voted   `json:"election"`
}

// begin returns once every client is established.
func begin(ctx context.Context, access access, primary string) (*world, error) {
	w := &world{ctx: ctx, access: access}
	var err error
	if w.address, err = forwarder.New(primary); err != nil {
		return nil, err
	}
	if w.watches, err = forwarder.New(primary); err != nil {
		return nil, err
	}
	if w.direct, err = access.connect(primary); err != nil {
		return nil, err
	}
	connect := func() (*clientv3.Client, error) { return access.connect(w.address.Address()) }
	if w.client, err = connect(); err != nil {
		return nil, err
	}
	watching, err := access.connect(w.watches.Address())
	if err != nil {
		return nil, err
	}
	now, err := watching.Get(ctx, changes)
	if err != nil {
		return nil, err
	}
	w.first = now.Header.Revision + 1
	w.changes = startWatch(ctx, watching, changes, 0)
	w.quiet = startWatch(ctx, watching, quiet, 0)
	writing, err := connect()
	if err != nil {
		return nil, err
	}
	w.writer = startWriter(ctx, writing)
	// The revisions of a standby that has just started match after a few writes.
	time.Sleep(time.Second)
	newSession := func() (*concurrency.Session, error) {
		client, err := connect()
		if err != nil {
			return nil, err
		}
		return concurrency.NewSession(client, concurrency.WithTTL(access.ttl))
	}
	if w.held, err = holdLock(ctx, newSession, "held", 3); err != nil {
		return nil, err
	}
	if w.orphaned, err = holdLock(ctx, newSession, "orphaned", 1); err != nil {
		return nil, err
	}
	if w.vote, err = holdElection(ctx, newSession); err != nil {
		return nil, err
	}
	return w, nil
}

func (w *world) burst(count int) error {
	w.bursts++
	return burst(w.ctx, w.direct, fmt.Sprint("burst ", w.bursts), count)
}

// cut disconnects the watches, so that they fall behind.
func (w *world) cut() {
	w.watches.Move("")
}

func (w *world) move(standby string) error {
	w.happened = w.history(w.direct, w.first)
	w.orphaned.die()
	w.address.Move(standby)
	w.watches.Move(standby)
	w.moved = time.Now()
	return nil
}

// history reads the changes from a cluster, or returns nil if the cluster is down.
func (w *world) history(client *clientv3.Client, from int64) []event {
	ctx, cancel := context.WithTimeout(w.ctx, 5*time.Second)
	defer cancel()
	now, err := client.Get(ctx, changes)
	if err != nil {
		return nil
	}
	all := startWatch(ctx, client, changes, from)
	for ctx.Err() == nil {
		// etcd responds once the watch has caught up.
		client.RequestProgress(ctx)
		time.Sleep(50 * time.Millisecond)
		all.mu.Lock()
		events, complete := all.events, all.complete
		all.mu.Unlock()
		if complete >= now.Header.Revision {
			w.last = complete
			return events
		}
	}
	return nil
}

// end waits until the sessions of dead clients would have expired, and collects all reports.
func (w *world) end() (report, error) {
	time.Sleep(time.Until(w.moved.Add(time.Duration(w.access.ttl+3) * time.Second)))
	var r report
	var err error
	if r.Writer, err = w.writer.end(w.ctx); err != nil {
		return r, err
	}
	var expected []event
	for _, key := range []string{quiet + "1", quiet + "2", quiet + "end"} {
		put, err := w.client.Put(w.ctx, key, "after the move")
		if err != nil {
			return r, err
		}
		expected = append(expected, event{key, "after the move", put.Header.Revision})
	}
	events, err := w.quiet.until(quiet + "end")
	r.Quiet = compare(expected[:2], events)
	r.Quiet.failed(err)
	after := w.history(w.client, w.last+1)
	if _, err := w.client.Put(w.ctx, changes+"end", ""); err != nil {
		return r, err
	}
	events, err = w.changes.until(changes + "end")
	if w.happened != nil {
		r.Changes = compare(append(w.happened, after...), events)
	}
	r.Changes.failed(err)
	r.Held = w.held.end(w.ctx, w.client)
	r.Orphaned = w.orphaned.end(w.ctx, w.client)
	r.Election = w.vote.end(w.ctx)
	return r, nil
}

func (w *watched) failed(err error) {
	if err != nil {
		w.Error = err.Error()
	}
}
