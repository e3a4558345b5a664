package main

import (
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	keptKey      = "/app/leased/kept"
	abandonedKey = "/app/leased/abandoned"
	// In seconds. Outlasts a stall of a busy machine.
	abandonedTTL = 10
)

// leases has one session that is renewed after the move, and one that is not.
type leases struct {
	kept, abandoned *concurrency.Session
}

type leaseReport struct {
	IsKept  bool `json:"is_kept"`
	IsEnded bool `json:"is_ended"`
}

func startLeases(client *clientv3.Client) *leases {
	start := func(key string, ttl int) *concurrency.Session {
		session := must(concurrency.NewSession(client, concurrency.WithTTL(ttl)))
		must(client.Put(ctx, key, "", clientv3.WithLease(session.Lease())))
		return session
	}
	return &leases{start(keptKey, sessionTTL), start(abandonedKey, abandonedTTL)}
}

func (l *leases) abandonOne() {
	l.abandoned.Orphan()
}

func (l *leases) report(client *clientv3.Client) leaseReport {
	kept := must(client.TimeToLive(ctx, l.kept.Lease(), clientv3.WithAttachedKeys()))
	return leaseReport{
		IsKept:  kept.GrantedTTL == sessionTTL && len(kept.Keys) == 1 && l.kept.Ctx().Err() == nil,
		IsEnded: eventually(func() bool { return must(client.Get(ctx, abandonedKey)).Count == 0 }),
	}
}
