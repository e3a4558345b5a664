// Provider keeps one key registered under a lease of 15 s, with the client's default settings. It
// registers again whenever its session ends, as a service registry's libraries do.
//
//	provider URL KEY
//
// It prints a line after each registration.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const leaseSeconds = 15

// register returns when the session has ended.
func register(client *clientv3.Client, key string) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(leaseSeconds))
	if err != nil {
		return err
	}
	defer session.Orphan()
	if _, err := client.Put(context.Background(), key, "", clientv3.WithLease(session.Lease())); err != nil {
		return err
	}
	fmt.Println("registered", time.Now().Unix())
	<-session.Done()
	return nil
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: provider URL KEY")
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{os.Args[1]}, Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	for {
		if err := register(client, os.Args[2]); err != nil {
			log.Print(err)
			time.Sleep(time.Second)
		}
	}
}
