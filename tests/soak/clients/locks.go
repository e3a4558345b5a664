package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// lock is a mutex that one session holds and others wait for.
type lock struct {
	name    string
	session *concurrency.Session
	mutex   *concurrency.Mutex
	owners  atomic.Int32
	most    atomic.Int32 // The most owners at a time.
	letGo   time.Time
	waiting sync.WaitGroup
	mu      sync.Mutex
	got     int
	errors  map[string]int
}

type locked struct {
	IsOwner      bool           `json:"is_owner"`
	SessionEnded bool           `json:"session_ended"`
	Early        int            `json:"early"` // Waiters that acquired it before its release.
	Got          int            `json:"got"`   // Waiters that acquired it afterwards.
	MostOwners   int            `json:"most_owners"`
	Millis       int64          `json:"ms"` // Until the last waiter acquired it.
	Errors       map[string]int `json:"errors"`
}

// holdLock acquires a lock, and returns once the waiters are queued, each with its own client.
func holdLock(ctx context.Context, newSession sessions, name string, waiters int) (*lock, error) {
	l := &lock{name: name, errors: map[string]int{}}
	var err error
	if l.session, err = newSession(); err != nil {
		return nil, err
	}
	l.mutex = concurrency.NewMutex(l.session, name)
	if err := l.mutex.Lock(ctx); err != nil {
		return nil, err
	}
	l.own()
	for range waiters {
		session, err := newSession()
		if err != nil {
			return nil, err
		}
		l.waiting.Add(1)
		go l.wait(ctx, session)
	}
	return l, l.queued(ctx, l.session.Client(), waiters+1)
}

func (l *lock) queued(ctx context.Context, client *clientv3.Client, count int) error {
	for started := time.Now(); time.Since(started) < patience; time.Sleep(10 * time.Millisecond) {
		found, err := client.Get(ctx, l.name+"/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil {
			return err
		}
		if found.Count == int64(count) {
			return nil
		}
	}
	return errors.New("no waiters for " + l.name)
}

func (l *lock) own() {
	owners := l.owners.Add(1)
	for most := l.most.Load(); owners > most && !l.most.CompareAndSwap(most, owners); {
		most = l.most.Load()
	}
}

// wait retries until it acquires the lock, and releases it shortly afterwards.
func (l *lock) wait(ctx context.Context, session *concurrency.Session) {
	defer l.waiting.Done()
	mutex := concurrency.NewMutex(session, l.name)
	for ctx.Err() == nil {
		if err := mutex.Lock(ctx); err != nil {
			l.failed("Lock", err)
			time.Sleep(100 * time.Millisecond)
			continue
		}
		l.own()
		l.mu.Lock()
		l.got++
		l.mu.Unlock()
		time.Sleep(200 * time.Millisecond)
		l.owners.Add(-1)
		if err := mutex.Unlock(ctx); err != nil {
			l.failed("Unlock", err)
		}
		return
	}
}

func (l *lock) failed(call string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.errors[call+": "+err.Error()]++
}

// die simulates a crash of the holder: the lock is released only when its lease expires.
func (l *lock) die() {
	l.session.Orphan()
	l.owners.Add(-1)
	l.letGo = time.Now()
}

// end releases the lock, unless the holder is dead, and waits until every waiter has acquired it.
func (l *lock) end(ctx context.Context, client *clientv3.Client) locked {
	var result locked
	if l.letGo.IsZero() {
		owner, err := client.Txn(ctx).If(l.mutex.IsOwner()).Commit()
		if err != nil {
			l.failed("IsOwner", err)
		}
		result.IsOwner = err == nil && owner.Succeeded
		select {
		case <-l.session.Done():
			result.SessionEnded = true
		default:
		}
		l.mu.Lock()
		result.Early = l.got
		l.mu.Unlock()
		l.owners.Add(-1)
		l.letGo = time.Now()
		if err := l.mutex.Unlock(ctx); err != nil {
			l.failed("Unlock", err)
		}
	}
	all := make(chan struct{})
	go func() {
		l.waiting.Wait()
		close(all)
	}()
	select {
	case <-all:
	case <-time.After(patience):
	}
	result.Millis = time.Since(l.letGo).Milliseconds()
	l.mu.Lock()
	defer l.mu.Unlock()
	result.Got = l.got - result.Early
	result.MostOwners = int(l.most.Load())
	result.Errors = l.errors
	return result
}
