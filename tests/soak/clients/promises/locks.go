package main

import (
	"context"
	"log"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

type kind string

const (
	// The waiters' calls continue in the new primary, and are repeated if they fail.
	mutex    kind = "mutex"
	election kind = "election"
	// The waiters call Lock again with their old leases, as after a lost connection to etcd's lock
	// service. The holder does not ask.
	restartedMutex kind = "restarted"

	candidatesPerLock = 4
)

// lock counts the candidates that believe that they hold it.
type lock struct {
	kind        kind
	name        string
	mu          sync.Mutex
	candidates  map[clientv3.LeaseID]*candidate
	mostHolders int
}

type candidate struct {
	session *concurrency.Session
	holds   bool
}

type lockReport struct {
	MostHolders int `json:"most_holders"`
	// Whether a waiter has acquired the lock after the holder's session ended.
	IsHandedOver bool `json:"is_handed_over"`
}

func startLock(client *clientv3.Client, kind kind, name string) *lock {
	l := &lock{kind: kind, name: name, candidates: map[clientv3.LeaseID]*candidate{}}
	for range candidatesPerLock {
		session := must(concurrency.NewSession(client, concurrency.WithTTL(sessionTTL)))
		l.candidates[session.Lease()] = &candidate{session: session}
	}
	for _, c := range l.candidates {
		go l.acquire(c)
	}
	return l
}

// acquire retries until the candidate holds the lock, has left, or was replaced.
func (l *lock) acquire(c *candidate) {
	for isCurrent := true; isCurrent; time.Sleep(50 * time.Millisecond) {
		var err error
		if l.kind == election {
			err = concurrency.NewElection(c.session, l.name).Campaign(context.Background(), "leader")
		} else {
			err = concurrency.NewMutex(c.session, l.name).Lock(context.Background())
		}
		l.mu.Lock()
		isCurrent = l.candidates[c.session.Lease()] == c
		c.holds = err == nil
		l.mostHolders = max(l.mostHolders, len(l.holders()))
		l.mu.Unlock()
		if err == nil {
			return
		}
	}
}

// holders needs l.mu.
func (l *lock) holders() []*candidate {
	var holders []*candidate
	for _, c := range l.candidates {
		if c.holds {
			holders = append(holders, c)
		}
	}
	return holders
}

func (l *lock) hasHolder() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.holders()) > 0
}

// queue reads the candidates' keys, the oldest first.
func (l *lock) queue(client *clientv3.Client) *clientv3.GetResponse {
	byAge := clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend)
	return must(client.Get(ctx, l.name+"/", clientv3.WithPrefix(), byAge))
}

func (l *lock) waitUntilQueued(client *clientv3.Client) {
	if !eventually(func() bool { return l.hasHolder() && l.queue(client).Count == candidatesPerLock }) {
		log.Panicf("%s has no holder, or too few waiters", l.name)
	}
}

func (l *lock) requeue(client *clientv3.Client) {
	first := l.queue(client).Kvs[0]
	l.mu.Lock()
	holder := l.candidates[clientv3.LeaseID(first.Lease)]
	holder.holds = false
	l.mu.Unlock()
	must(client.Delete(ctx, string(first.Key)))
	go l.acquire(holder)
	l.waitUntilQueued(client)
}

// withdraw ends the session of the waiter at this position in the queue.
func (l *lock) withdraw(client *clientv3.Client, position int) {
	if queue := l.queue(client).Kvs; position < len(queue) {
		l.leave(client, clientv3.LeaseID(queue[position].Lease))
	}
}

func (l *lock) endHolder(client *clientv3.Client) {
	l.mu.Lock()
	holders := l.holders()
	l.mu.Unlock()
	for _, holder := range holders {
		l.leave(client, holder.session.Lease())
	}
}

func (l *lock) leave(client *clientv3.Client, lease clientv3.LeaseID) {
	l.mu.Lock()
	delete(l.candidates, lease)
	l.mu.Unlock()
	must(client.Revoke(ctx, lease))
}

// restartOn lets the waiters of a restartedMutex call Lock in the new primary.
func (l *lock) restartOn(client *clientv3.Client) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for lease, old := range l.candidates {
		if l.kind == restartedMutex && !old.holds {
			session := must(concurrency.NewSession(client, concurrency.WithLease(lease)))
			l.candidates[lease] = &candidate{session: session}
			go l.acquire(l.candidates[lease])
		}
	}
}

func (l *lock) report() lockReport {
	l.mu.Lock()
	mostHolders := l.mostHolders
	l.mu.Unlock()
	// A lock with two holders may have no waiter left.
	return lockReport{mostHolders, mostHolders == 1 && eventually(l.hasHolder)}
}
