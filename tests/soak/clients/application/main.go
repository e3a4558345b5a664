// Application has a writer, a watch and a lock, each with its own connection and login. They use
// one address, which can be moved any number of times.
//
//	application -name NAME [-cacert FILE] [-cert FILE -key FILE] [-user NAME:PASSWORD] HOST:PORT
//
// It reads these commands from stdin, and responds to each with a line of JSON:
//
//	move HOST:PORT   redirect the address
//	check            report "works", "hangs" or an error for each of the three
//	restart          replace all three with new clients
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"etcd-syncer/clients/forwarder"
)

const (
	// A client that has had no response for this long hangs.
	patience = 20 * time.Second
	// The session must outlast the time without a primary.
	sessionSeconds = 60
)

type application struct {
	config          clientv3.Config
	name            string
	writer, watcher *clientv3.Client
	events          clientv3.WatchChan
	session         *concurrency.Session
	lock            *concurrency.Mutex
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func (a *application) connect() *clientv3.Client {
	return must(clientv3.New(a.config))
}

func (a *application) start() {
	ctx := context.Background()
	a.writer, a.watcher = a.connect(), a.connect()
	a.events = a.watcher.Watch(ctx, a.name+"/watched", clientv3.WithCreatedNotify())
	<-a.events
	// The revisions of a standby that has just started match after a few writes.
	for range 30 {
		must("", a.write(ctx))
		time.Sleep(20 * time.Millisecond)
	}
	a.session = must(concurrency.NewSession(a.connect(), concurrency.WithTTL(sessionSeconds)))
	a.lock = concurrency.NewMutex(a.session, a.name+"/lock")
	must("", a.lock.Lock(ctx))
}

func (a *application) stop() {
	a.session.Client().Close()
	a.writer.Close()
	a.watcher.Close()
	fresh := a.connect()
	defer fresh.Close()
	must(fresh.Revoke(context.Background(), a.session.Lease()))
}

func (a *application) write(ctx context.Context) error {
	_, err := a.writer.Put(ctx, a.name+"/written", "")
	return err
}

// watch waits for a write of another client.
func (a *application) watch(ctx context.Context) error {
	fresh := a.connect()
	defer fresh.Close()
	revision := must(fresh.Put(ctx, a.name+"/watched", "")).Header.Revision
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case response, isOpen := <-a.events:
			if !isOpen || response.Err() != nil {
				return fmt.Errorf("cancelled: %v", response.Err())
			}
			for _, event := range response.Events {
				if event.Kv.ModRevision == revision {
					return nil
				}
			}
		}
	}
}

func (a *application) hold(ctx context.Context) error {
	select {
	case <-a.session.Done():
		return errors.New("the session has ended")
	default:
	}
	response, err := a.session.Client().Txn(ctx).If(a.lock.IsOwner()).Commit()
	if err == nil && !response.Succeeded {
		return errors.New("lost")
	}
	return err
}

func (a *application) check() map[string]string {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	type result struct{ name, outcome string }
	checks := map[string]func(context.Context) error{"writer": a.write, "watch": a.watch, "lock": a.hold}
	results := make(chan result)
	began := time.Now()
	for name, check := range checks {
		go func() {
			switch err := check(ctx); {
			case err == nil:
				results <- result{name, "works"}
			// At the deadline, the member may just have time to reject the token.
			case time.Since(began) > patience-time.Second:
				results <- result{name, "hangs"}
			default:
				results <- result{name, err.Error()}
			}
		}()
	}
	report := map[string]string{}
	for range checks {
		found := <-results
		report[found.name] = found.outcome
	}
	return report
}

func main() {
	name := flag.String("name", "", "the prefix of the keys")
	ca := flag.String("cacert", "", "the CA of both clusters")
	cert := flag.String("cert", "", "the client's certificate")
	key := flag.String("key", "", "the key of that certificate")
	user := flag.String("user", "", "name and password of a user")
	flag.Parse()
	address := must(forwarder.New(flag.Arg(0)))
	config := clientv3.Config{Endpoints: []string{address.Address()}, DialTimeout: patience, Logger: zap.NewNop()}
	// After a long outage, gRPC's default delay between connection attempts would look like a hang.
	reconnect := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: patience}
	reconnect.Backoff.MaxDelay = 2 * time.Second
	config.DialOptions = []grpc.DialOption{grpc.WithConnectParams(reconnect)}
	config.Username, config.Password, _ = strings.Cut(*user, ":")
	if *ca != "" {
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		config.TLS.RootCAs.AppendCertsFromPEM(must(os.ReadFile(*ca)))
	}
	if *cert != "" {
		config.TLS.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(*cert, *key))}
	}
	a := &application{config: config, name: *name}
	a.start()
	output := json.NewEncoder(os.Stdout)
	output.Encode("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var response any = "done"
		switch verb, argument, _ := strings.Cut(lines.Text(), " "); verb {
		case "move":
			address.Move(argument)
			// A write fails if its client has not yet noticed that the connection was closed.
			time.Sleep(time.Second)
		case "check":
			response = a.check()
		case "restart":
			a.stop()
			a.start()
		default:
			log.Fatalf("unknown command: %q", verb)
		}
		output.Encode(response)
	}
}
