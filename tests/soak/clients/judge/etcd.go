package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	keyPrefix  = "judge/"
	receiptKey = keyPrefix + "receipt"
	// A put of this key tells watches that the record of a move is complete.
	endKey = keyPrefix + "end"
)

// tlsConfig is nil unless the clusters use TLS.
var tlsConfig *tls.Config

func loadTLS(caFile, certFile, keyFile string) (*tls.Config, error) {
	certificate, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		return nil, err
	}
	authorities, err := os.ReadFile(caFile)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(authorities) {
		return nil, fmt.Errorf("%s has no certificate", caFile)
	}
	return &tls.Config{RootCAs: pool, Certificates: []tls.Certificate{certificate}}, nil
}

func connect(address string) (*clientv3.Client, error) {
	if tlsConfig != nil {
		address = "https://" + address
	}
	return clientv3.New(clientv3.Config{Endpoints: []string{address}, TLS: tlsConfig, Logger: zap.NewNop()})
}

func eventOf(kv *mvccpb.KeyValue) event {
	return event{string(kv.Key), string(kv.Value), kv.ModRevision}
}

// get reads the keys with a prefix at a revision, or the current ones if that is zero.
func get(ctx context.Context, client *clientv3.Client, prefix string, revision int64) (read, error) {
	response, err := client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(revision))
	if err != nil {
		return read{}, err
	}
	r := read{prefix: prefix, old: revision != 0, found: state{}}
	r.revision = cmp.Or(revision, response.Header.Revision)
	for _, kv := range response.Kvs {
		r.found[string(kv.Key)] = eventOf(kv)
	}
	return r, nil
}

// follow watches until endKey gets the value end, or the watch is closed. After "compacted" it resumes
// from the oldest revision that the cluster offers, where a wrong history is most likely.
func follow(ctx context.Context, client *clientv3.Client, from int64, end string) []watch {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w := watch{from: from}
	for response := range client.Watch(ctx, keyPrefix, clientv3.WithPrefix(), clientv3.WithRev(from)) {
		if response.CompactRevision != 0 {
			w.compacted = true
			return append(follow(ctx, client, response.CompactRevision, end), w)
		}
		for _, e := range response.Events {
			w.events = append(w.events, eventOf(e.Kv))
			if string(e.Kv.Value) == end {
				return []watch{w}
			}
		}
	}
	return []watch{w}
}

// periodAfter reads the changes after a revision, at least up to the current one.
func periodAfter(ctx context.Context, address string, revision int64) (period, error) {
	client, err := connect(address)
	if err != nil {
		return period{}, err
	}
	defer client.Close()
	current, err := get(ctx, client, keyPrefix, 0)
	if err != nil {
		return period{}, fmt.Errorf("read %s: %w", address, err)
	}
	// Every write puts a key, so the last one shows among the current keys.
	lastWrite := revision
	for _, e := range current.found {
		lastWrite = max(lastWrite, e.revision)
	}
	p := period{last: current.revision}
	responses := client.Watch(ctx, keyPrefix, clientv3.WithPrefix(), clientv3.WithRev(revision+1))
	for revision < lastWrite {
		response, open := <-responses
		if err := cmp.Or(response.Err(), ctx.Err()); err != nil || !open {
			return p, fmt.Errorf("the history of %s stops at revision %d: %v", address, revision, err)
		}
		for _, e := range response.Events {
			p.events, revision = append(p.events, eventOf(e.Kv)), e.Kv.ModRevision
		}
	}
	p.last = max(p.last, revision)
	return p, nil
}
