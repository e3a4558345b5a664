// Promises uses everything that a client relies on after a move: locks, elections, leases, watches
// and comparisons of revisions. All keys start with /app/.
//
//	promises PRIMARY
//
// It reads these commands from stdin, and responds to each with a line of JSON:
//
//	contend       start new locks and elections, whose candidates all start together
//	requeue       let each holder release its lock, and wait for it again with the same key
//	withdraw      let the last waiter but one leave each queue
//	write COUNT   put and delete keys
//	lose          expect the new primary to lack all later writes
//	cut           disconnect one watch, so that it falls behind
//	move ADDRESS  move all clients, and report what they observe there
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"etcd-syncer/clients/forwarder"
)

const (
	// The timeout for any expected event.
	patience = 60 * time.Second
	// The time in which a wrong holder would appear.
	settle = time.Second
	// In seconds. Outlasts the time without a primary.
	sessionTTL = 300
)

var ctx = context.Background()

// clients has one connection that stays with the primary, and two that are moved.
type clients struct {
	direct, moving, lagging       *clientv3.Client
	movingAddress, laggingAddress *forwarder.Forwarder
	locks                         []*lock
	data                          *data
	leases                        *leases
}

type report struct {
	Locks   map[string]lockReport `json:"locks"`
	Leases  leaseReport           `json:"leases"`
	Watches map[string]string     `json:"watches"`
	// Comparisons that succeeded with the mod revision of an overwritten or a lost value.
	StaleSuccesses int `json:"stale_successes"`
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// eventually returns false if the condition does not become true in time.
func eventually(condition func() bool) bool {
	for started := time.Now(); time.Since(started) < patience; time.Sleep(10 * time.Millisecond) {
		if condition() {
			return true
		}
	}
	return false
}

func connect(address string) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: []string{address}, Logger: zap.NewNop()}))
}

func start(primary string) *clients {
	c := &clients{
		direct:         connect(primary),
		movingAddress:  must(forwarder.New(primary)),
		laggingAddress: must(forwarder.New(primary)),
	}
	c.moving = connect(c.movingAddress.Address())
	c.lagging = connect(c.laggingAddress.Address())
	c.data = startData(c.direct, map[string]*clientv3.Client{"current": c.moving, "lagging": c.lagging})
	c.leases = startLeases(c.moving)
	return c
}

func (c *clients) contend() {
	var started []*lock
	for _, kind := range []kind{mutex, election, restartedMutex, mutex, election, restartedMutex} {
		client := c.moving
		if kind == restartedMutex {
			client = c.direct
		}
		name := fmt.Sprintf("/app/locks/%s-%d", kind, len(c.locks)+len(started))
		started = append(started, startLock(client, kind, name))
	}
	for _, l := range started {
		l.waitUntilQueued(c.direct)
	}
	c.locks = append(c.locks, started...)
}

func (c *clients) move(address string) report {
	promoted := connect(address)
	c.leases.abandonOne()
	c.movingAddress.Move(address)
	c.laggingAddress.Move(address)
	for _, l := range c.locks {
		l.restartOn(promoted)
	}
	result := report{Locks: map[string]lockReport{}}
	result.StaleSuccesses = c.data.compareStaleRevisions(promoted)
	// The waiters share their connection with a watch, so they have resumed by then too.
	result.Watches = c.data.finishWatches(promoted)
	time.Sleep(settle)
	// A waiter looks for its predecessors again when the key that it watches is deleted.
	for _, l := range c.locks {
		l.withdraw(promoted, 1)
	}
	time.Sleep(settle)
	for _, l := range c.locks {
		l.endHolder(promoted)
	}
	time.Sleep(settle)
	for _, l := range c.locks {
		result.Locks[l.name] = l.report()
	}
	result.Leases = c.leases.report(promoted)
	return result
}

func main() {
	c := start(os.Args[1])
	output := json.NewEncoder(os.Stdout)
	check(output.Encode("ready"))
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var result any = "done"
		verb, argument, _ := strings.Cut(lines.Text(), " ")
		switch verb {
		case "contend":
			c.contend()
		case "requeue":
			for _, l := range c.locks {
				l.requeue(c.direct)
			}
		case "withdraw":
			for _, l := range c.locks {
				l.withdraw(c.direct, candidatesPerLock-2)
			}
		case "write":
			c.data.write(must(strconv.Atoi(argument)))
		case "lose":
			c.data.loseLaterWrites()
		case "cut":
			c.laggingAddress.Move("")
		case "move":
			result = c.move(argument)
		default:
			log.Fatalf("unknown command: %q", verb)
		}
		check(output.Encode(result))
	}
}
