package main

import (
	"errors"
	"fmt"
	"maps"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	dataPrefix = "/app/data/"
	counterKey = dataPrefix + "counter"
	endKey     = dataPrefix + "end"
	writers    = 8
)

// data has ordinary keys, and the watches that cache them.
type data struct {
	writer  *clientv3.Client
	watches map[string]*cache
	writes  int
	// Every mod revision that counterKey has had on the primary.
	counterRevisions []int64
	// The mod revision of the value that the new primary has, if later writes are lost.
	survivingRevision int64
}

// cache is the state that a watch's events add up to.
type cache struct {
	mu     sync.Mutex
	values map[string]string
	err    error
}

// startData needs a primary without keys under dataPrefix.
func startData(writer *clientv3.Client, watchers map[string]*clientv3.Client) *data {
	d := &data{writer: writer, watches: map[string]*cache{}}
	for name, client := range watchers {
		responses := client.Watch(ctx, dataPrefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		<-responses
		d.watches[name] = &cache{values: map[string]string{}}
		go d.watches[name].follow(responses)
	}
	return d
}

func (c *cache) follow(responses clientv3.WatchChan) {
	for response := range responses {
		c.mu.Lock()
		c.err = response.Err()
		for _, event := range response.Events {
			if event.Type == clientv3.EventTypeDelete {
				delete(c.values, string(event.Kv.Key))
			} else {
				c.values[string(event.Kv.Key)] = string(event.Kv.Value)
			}
		}
		c.mu.Unlock()
	}
}

func (d *data) write(count int) {
	var running sync.WaitGroup
	for writer := range writers {
		running.Go(func() {
			for number := d.writes + writer; number < d.writes+count; number += writers {
				must(d.writer.Put(ctx, fmt.Sprint(dataPrefix, number%500), fmt.Sprint(number)))
				if number%10 == 0 {
					must(d.writer.Delete(ctx, fmt.Sprint(dataPrefix, number/2%500)))
				}
			}
		})
	}
	for range 20 {
		put := must(d.writer.Put(ctx, counterKey, fmt.Sprint(len(d.counterRevisions))))
		d.counterRevisions = append(d.counterRevisions, put.Header.Revision)
	}
	running.Wait()
	d.writes += count
}

// loseLaterWrites notes that the new primary will have the present value of counterKey.
func (d *data) loseLaterWrites() {
	if d.survivingRevision == 0 {
		d.survivingRevision = d.counterRevisions[len(d.counterRevisions)-1]
	}
}

func (d *data) compareStaleRevisions(client *clientv3.Client) int {
	d.loseLaterWrites()
	successes := 0
	for _, stale := range d.counterRevisions {
		isUnchanged := clientv3.Compare(clientv3.ModRevision(counterKey), "=", stale)
		if stale != d.survivingRevision && must(client.Txn(ctx).If(isUnchanged).Commit()).Succeeded {
			successes++
		}
	}
	return successes
}

// finishWatches returns "complete", "cancelled" or a fault for each watch.
func (d *data) finishWatches(client *clientv3.Client) map[string]string {
	must(client.Put(ctx, endKey, "end"))
	expected := map[string]string{}
	for _, kv := range must(client.Get(ctx, dataPrefix, clientv3.WithPrefix())).Kvs {
		expected[string(kv.Key)] = string(kv.Value)
	}
	outcomes := map[string]string{}
	for name, c := range d.watches {
		eventually(func() bool {
			outcomes[name] = c.outcome(expected)
			return outcomes[name] != "silent"
		})
	}
	return outcomes
}

func (c *cache) outcome(expected map[string]string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case errors.Is(c.err, rpctypes.ErrCompacted):
		return "cancelled"
	case c.err != nil:
		return c.err.Error()
	case c.values[endKey] == "":
		return "silent"
	case maps.Equal(c.values, expected):
		return "complete"
	default:
		return "incomplete"
	}
}
