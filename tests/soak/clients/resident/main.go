// Resident keeps one watch and one lock at one address, across any number of moves, and writes
// continuously.
//
//	resident URL CA CERT KEY
//
// It reads these commands from stdin, and responds to each with a line of JSON:
//
//	check   wait for further writes, and report the problems and the longest pause since the last check
//	leave   stop writing, and release the lock
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	patience       = time.Minute
	pace           = 20 * time.Millisecond
	writesPerCheck = 50
	sessionSeconds = 15
	prefix         = "resident/"
)

type report struct {
	Writes    int      `json:"writes"`
	Rewritten int      `json:"rewritten"` // Second events of a key, at a new revision.
	PauseMs   int64    `json:"longest_pause_ms"`
	Problems  []string `json:"problems"`
}

type resident struct {
	session *concurrency.Session
	lock    *concurrency.Mutex

	mu           sync.Mutex
	acknowledged map[string]int64 // The revision of each key.
	watched      map[string]int64
	latest       int64 // The revision of the last event.
	rewritten    int
	pause        time.Duration
	problems     []string
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func (r *resident) locked(action func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	action()
}

// write uses a new key for each attempt, so that a second event of a key is never its own.
func (r *resident) write(ctx context.Context) {
	last := time.Now()
	for attempt := 0; ctx.Err() == nil; attempt++ {
		key := fmt.Sprint(prefix, attempt)
		if put, err := r.session.Client().Put(ctx, key, ""); err == nil {
			r.locked(func() {
				r.acknowledged[key] = put.Header.Revision
				r.pause = max(r.pause, time.Since(last))
			})
			last = time.Now()
		}
		time.Sleep(pace)
	}
}

func (r *resident) watch(responses clientv3.WatchChan) {
	for response := range responses {
		r.locked(func() {
			if err := response.Err(); err != nil {
				r.problems = append(r.problems, "watch: "+err.Error())
			}
			for _, event := range response.Events {
				key := string(event.Kv.Key)
				if event.Kv.ModRevision <= r.latest {
					r.problems = append(r.problems, "repeated or reordered: "+key)
				} else if r.watched[key] != 0 {
					r.rewritten++
				} else {
					r.watched[key] = event.Kv.ModRevision
				}
				r.latest = event.Kv.ModRevision
			}
		})
	}
}

func (r *resident) events() (count int) {
	r.locked(func() { count = len(r.watched) })
	return count
}

func (r *resident) check() report {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for wanted := r.events() + writesPerCheck; r.events() < wanted && ctx.Err() == nil; {
		time.Sleep(pace)
	}
	problems := []string{}
	if ctx.Err() != nil {
		problems = append(problems, "the writes or the watch have stalled")
	} else if !must(r.session.Client().Txn(ctx).If(r.lock.IsOwner()).Commit()).Succeeded {
		problems = append(problems, "the lock is lost")
	}
	select {
	case <-r.session.Done():
		problems = append(problems, "the session has ended")
	default:
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for key, revision := range r.acknowledged {
		if revision <= r.latest && r.watched[key] != revision {
			problems = append(problems, fmt.Sprintf("%s: written at %d, watched at %d", key, revision, r.watched[key]))
		}
	}
	result := report{len(r.acknowledged), r.rewritten, r.pause.Milliseconds(), append(problems, r.problems...)}
	r.rewritten, r.pause = 0, 0
	return result
}

func connect(url, ca, cert, key string) *clientv3.Client {
	identity := must(tls.LoadX509KeyPair(cert, key))
	config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{identity}}
	config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(ca)))
	return must(clientv3.New(clientv3.Config{Endpoints: []string{url}, TLS: config, Logger: zap.NewNop()}))
}

func main() {
	if len(os.Args) != 5 {
		log.Fatal("usage: resident URL CA CERT KEY")
	}
	client := connect(os.Args[1], os.Args[2], os.Args[3], os.Args[4])
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	r := &resident{acknowledged: map[string]int64{}, watched: map[string]int64{}}
	r.session = must(concurrency.NewSession(client, concurrency.WithTTL(sessionSeconds)))
	r.lock = concurrency.NewMutex(r.session, "lock")
	go r.watch(client.Watch(ctx, prefix, clientv3.WithPrefix()))
	go r.write(ctx)
	// The revisions of a standby that has just started match after a few writes.
	for r.events() < writesPerCheck {
		time.Sleep(pace)
	}
	output := json.NewEncoder(os.Stdout)
	output.Encode(must("ready", r.lock.Lock(ctx)))
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		switch lines.Text() {
		case "check":
			output.Encode(r.check())
		case "leave":
			stop()
			output.Encode(must("done", r.session.Close()))
		default:
			log.Fatalf("unknown command: %q", lines.Text())
		}
	}
}
