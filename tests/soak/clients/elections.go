package main

import (
	"context"
	"sync"
	"time"

	"go.etcd.io/etcd/client/v3/concurrency"
)

const election = "election"

// vote is an election with a leader, a candidate who waits, and an observer.
type vote struct {
	leader   *concurrency.Election
	won      chan struct{} // Closed when the candidate leads.
	mu       sync.Mutex
	observed []string
	errors   map[string]int
}

type voted struct {
	Observed []string       `json:"observed"`
	Errors   map[string]int `json:"errors"`
}

func holdElection(ctx context.Context, newSession sessions) (*vote, error) {
	v := &vote{won: make(chan struct{}), errors: map[string]int{}}
	var all [3]*concurrency.Session
	for i := range all {
		var err error
		if all[i], err = newSession(); err != nil {
			return nil, err
		}
	}
	v.leader = concurrency.NewElection(all[0], election)
	if err := v.leader.Campaign(ctx, "first"); err != nil {
		return nil, err
	}
	go v.observe(ctx, concurrency.NewElection(all[1], election))
	go v.campaign(ctx, concurrency.NewElection(all[2], election))
	return v, v.until(func() bool { return len(v.observed) > 0 })
}

func (v *vote) campaign(ctx context.Context, candidate *concurrency.Election) {
	for ctx.Err() == nil {
		err := candidate.Campaign(ctx, "second")
		if err == nil {
			close(v.won)
			return
		}
		v.failed("Campaign", err)
		time.Sleep(100 * time.Millisecond)
	}
}

func (v *vote) observe(ctx context.Context, observer *concurrency.Election) {
	for ctx.Err() == nil {
		for response := range observer.Observe(ctx) {
			v.mu.Lock()
			v.observed = append(v.observed, string(response.Kvs[0].Value))
			v.mu.Unlock()
		}
		if ctx.Err() == nil {
			v.failed("Observe", errEnded)
			time.Sleep(100 * time.Millisecond)
		}
	}
}

func (v *vote) failed(call string, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.errors[call+": "+err.Error()]++
}

func (v *vote) until(is func() bool) error {
	for started := time.Now(); time.Since(started) < patience; time.Sleep(10 * time.Millisecond) {
		v.mu.Lock()
		now := is()
		v.mu.Unlock()
		if now {
			return nil
		}
	}
	return errLate
}

// end makes the leader proclaim a value and resign; the candidate must then be elected.
func (v *vote) end(ctx context.Context) voted {
	seen := func(value string) func() bool {
		return func() bool { return len(v.observed) > 0 && v.observed[len(v.observed)-1] == value }
	}
	select {
	case <-v.won:
		v.failed("Campaign", errEarly)
	default:
	}
	if err := v.leader.Proclaim(ctx, "first again"); err != nil {
		v.failed("Proclaim", err)
	} else if err := v.until(seen("first again")); err != nil {
		v.failed("Observe", err)
	}
	if err := v.leader.Resign(ctx); err != nil {
		v.failed("Resign", err)
	}
	select {
	case <-v.won:
	case <-time.After(patience):
		v.failed("Campaign", errLate)
	}
	if err := v.until(seen("second")); err != nil {
		v.failed("Observe", err)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	return voted{v.observed, v.errors}
}
