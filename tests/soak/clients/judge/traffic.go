package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	workers        = 16
	keyCount       = 200
	calmPause      = 200 * time.Millisecond
	requestTimeout = 5 * time.Second
)

// traffic sends random requests and records them.
type traffic struct {
	client   *clientv3.Client
	pause    time.Duration
	started  time.Time
	running  sync.WaitGroup
	bursting atomic.Bool
	stopping atomic.Bool
	answered atomic.Int64

	mu        sync.Mutex
	record    record
	revisions []int64 // Of acknowledged writes, also before earlier moves.
	earlier   int     // How many of them are from before this traffic.
	lastError error
}

func startTraffic(client *clientv3.Client, revisions []int64, pause time.Duration) *traffic {
	t := &traffic{client: client, pause: pause, started: time.Now(), revisions: revisions, earlier: len(revisions)}
	for range workers {
		t.running.Go(t.work)
	}
	return t
}

func (t *traffic) burst(duration time.Duration) {
	t.bursting.Store(true)
	time.Sleep(duration)
	t.bursting.Store(false)
}

// stopAfter stops the workers once this many more requests have completed.
func (t *traffic) stopAfter(ctx context.Context, requests int64) error {
	for goal := t.answered.Load() + requests; t.answered.Load() < goal && ctx.Err() == nil; {
		time.Sleep(calmPause)
	}
	t.stopping.Store(true)
	t.running.Wait()
	if ctx.Err() != nil {
		return fmt.Errorf("fewer than %d requests answered, last error: %v", requests, t.lastError)
	}
	return nil
}

func (t *traffic) work() {
	for !t.stopping.Load() {
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		err := t.request(ctx)
		cancel()
		if err == nil {
			t.answered.Add(1)
		} else {
			t.mu.Lock()
			t.lastError = err
			t.mu.Unlock()
		}
		if err != nil || !t.bursting.Load() {
			time.Sleep(t.pause)
		}
	}
}

func (t *traffic) request(ctx context.Context) error {
	key := fmt.Sprintf("%s%03d", keyPrefix, rand.IntN(keyCount))
	tenKeys := key[:len(key)-1]
	w := write{key: key, value: fmt.Sprintf("%016x", rand.Uint64())}
	switch rand.IntN(10) {
	case 0:
		_, err := t.read(ctx, tenKeys, 0)
		return err
	case 1:
		_, err := t.read(ctx, tenKeys, t.seenRevision(rand.IntN(2) == 0))
		return err
	case 2:
		found, err := t.read(ctx, key, 0)
		if err != nil {
			return err
		}
		return t.write(ctx, w, clientv3.Compare(clientv3.ModRevision(key), "=", found[key].revision))
	case 3, 4:
		w.deletes = true
	}
	return t.write(ctx, w)
}

// seenRevision draws the revision of an acknowledged write: a recent one is of this traffic.
func (t *traffic) seenRevision(recent bool) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	revisions := t.revisions
	if recent {
		revisions = revisions[t.earlier:]
	}
	if len(revisions) == 0 {
		return 1
	}
	return revisions[rand.IntN(len(revisions))]
}

func (t *traffic) now() int64 { return time.Since(t.started).Nanoseconds() }

func (t *traffic) write(ctx context.Context, w write, conditions ...clientv3.Cmp) error {
	ops := []clientv3.Op{clientv3.OpPut(w.key, w.value)}
	if w.deletes {
		ops = []clientv3.Op{clientv3.OpDelete(w.key), clientv3.OpPut(receiptKey, w.value)}
	}
	w.call = t.now()
	response, err := t.client.Txn(ctx).If(conditions...).Then(ops...).Commit()
	w.done = t.now()
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil {
		if !response.Succeeded {
			return nil
		}
		w.revision = response.Header.Revision
		t.revisions = append(t.revisions, w.revision)
	}
	t.record.writes = append(t.record.writes, w)
	return err
}

func (t *traffic) read(ctx context.Context, prefix string, revision int64) (state, error) {
	call := t.now()
	r, err := get(ctx, t.client, prefix, revision)
	r.span = span{call, t.now()}
	t.mu.Lock()
	defer t.mu.Unlock()
	if errors.Is(err, rpctypes.ErrCompacted) {
		t.record.compactedReads++
		return nil, nil
	}
	if err == nil {
		t.record.reads = append(t.record.reads, r)
	}
	return r.found, err
}
