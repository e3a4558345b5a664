package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
)

// controller changes one object after the other. It only knows them from its informer, as
// controllers do, so an informer that is wrong shows as conflicts.
type controller struct {
	client    dynamic.Interface
	informers *informers
	cancel    context.CancelFunc
	done      chan struct{}

	mu           sync.Mutex
	acknowledged map[string]int // The number of each object, from the API server's last response.
	result       controlled
	isMoved      bool
	reached      time.Time // When the first write succeeded after the move.
	last         time.Time // Of the last write that was acknowledged.
}

type controlled struct {
	Written     int            `json:"written"`
	Lost        int            `json:"lost"`         // Objects whose last acknowledged change is not there.
	PauseMillis int64          `json:"pause_ms"`     // The longest time between two writes.
	Conflicts   []int64        `json:"conflicts_ms"` // When, counted from the first response after the move.
	Errors      map[string]int `json:"errors"`
}

func newController(client dynamic.Interface, informers *informers) *controller {
	return &controller{client: client, informers: informers, acknowledged: map[string]int{},
		result: controlled{Conflicts: []int64{}, Errors: map[string]int{}}}
}

func (c *controller) start(ctx context.Context) {
	ctx, c.cancel = context.WithCancel(ctx)
	c.done = make(chan struct{})
	c.last = time.Now()
	go func() {
		defer close(c.done)
		for at := 0; ; at = (at + 1) % objectCount {
			select {
			case <-ctx.Done():
				return
			case <-time.After(5 * time.Millisecond):
			}
			// A pause does not cancel the request, because its outcome would be unknown.
			c.change(busy, fmt.Sprintf("object-%03d", at))
		}
	}()
}

func (c *controller) pause() {
	c.cancel()
	<-c.done
}

// forget is for a cluster that lost changes.
func (c *controller) forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.acknowledged)
}

func (c *controller) setMoved() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isMoved = true
}

// change waits for its informer to have its own last change, as controllers do.
func (c *controller) change(resource schema.GroupVersionResource, name string) error {
	object := c.informers.get(resource, name)
	key := resource.Resource + "/" + name
	c.mu.Lock()
	isStale := object == nil || numberOf(object) < c.acknowledged[key]
	c.mu.Unlock()
	if isStale {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	updated, err := c.client.Resource(resource).Namespace(namespace).Update(ctx, next(object),
		metav1.UpdateOptions{})
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isMoved && c.reached.IsZero() && (err == nil || apierrors.IsConflict(err)) {
		c.reached = time.Now()
	}
	switch {
	case err == nil:
		c.acknowledged[key] = numberOf(updated)
		c.result.Written++
		c.result.PauseMillis = max(c.result.PauseMillis, time.Since(c.last).Milliseconds())
		c.last = time.Now()
	case apierrors.IsConflict(err):
		since := int64(-1)
		if c.isMoved {
			since = time.Since(c.reached).Milliseconds()
		}
		c.result.Conflicts = append(c.result.Conflicts, since)
	default:
		reason := string(apierrors.ReasonForError(err))
		if reason == "" {
			reason = "connection"
		}
		c.result.Errors[reason]++
	}
	return err
}

// touch changes each object that was quiet until now; none may fail.
func (c *controller) touch(ctx context.Context) error {
	for i := range objectCount {
		if err := c.change(quiet, fmt.Sprintf("object-%03d", i)); err != nil {
			return err
		}
	}
	return nil
}

// report expects the informers to match etcd.
func (c *controller) report() controlled {
	seen := c.informers.seen()
	c.mu.Lock()
	defer c.mu.Unlock()
	result := c.result
	for key, number := range c.acknowledged {
		if seen[key].Number < number {
			result.Lost++
		}
	}
	return result
}
