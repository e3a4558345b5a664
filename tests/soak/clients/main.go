// Clients runs typical applications with the official etcd client: watches, sessions, locks, an
// election and a writer. All connect through one address, which is moved to another cluster.
//
//	clients [-cacert FILE,..] [-user NAME:PASSWORD] [-ttl SECONDS] PRIMARY
//
// It reads these commands from stdin, and responds to each with a line of JSON:
//
//	burst COUNT   write from 16 goroutines, directly to the primary
//	cut           disconnect the watches; bursts still work
//	move STANDBY  redirect the address to the standby
//	end           release all locks, and report what each client observed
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
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	// The timeout for any expected event.
	patience = 20 * time.Second
	// Keys that change before the move, and those that do not.
	changes = "changes/"
	quiet   = "quiet/"
)

var (
	errEnded = errors.New("the channel was closed")
	errEarly = errors.New("elected while another candidate was the leader")
	errLate  = fmt.Errorf("nothing within %v", patience)
)

// sessions creates a session with its own client.
type sessions func() (*concurrency.Session, error)

// access has the connection settings and credentials.
type access struct {
	scheme   string
	tls      *tls.Config
	user     string
	password string
	ttl      int // Of sessions, in seconds.
}

func (a access) connect(address string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Endpoints:   []string{a.scheme + address},
		DialTimeout: 5 * time.Second,
		Username:    a.user,
		Password:    a.password,
		TLS:         a.tls,
		Logger:      zap.NewNop(),
	})
}

func parse() (access, string) {
	ca := flag.String("cacert", "", "CAs of both clusters, separated by commas")
	user := flag.String("user", "", "name and password of a user")
	ttl := flag.Int("ttl", 10, "seconds until the session of a dead client expires")
	flag.Parse()
	a := access{scheme: "http://", ttl: *ttl}
	a.user, a.password, _ = strings.Cut(*user, ":")
	if *ca != "" {
		a.scheme, a.tls = "https://", &tls.Config{RootCAs: x509.NewCertPool()}
		for _, file := range strings.Split(*ca, ",") {
			pem, err := os.ReadFile(file)
			if err != nil {
				log.Fatal(err)
			}
			a.tls.RootCAs.AppendCertsFromPEM(pem)
		}
	}
	return a, flag.Arg(0)
}

func main() {
	access, primary := parse()
	world, err := begin(context.Background(), access, primary)
	if err != nil {
		log.Fatal(err)
	}
	output := json.NewEncoder(os.Stdout)
	output.Encode("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var result any
		verb, argument, _ := strings.Cut(lines.Text(), " ")
		switch verb {
		case "burst":
			count, _ := strconv.Atoi(argument)
			result, err = "done", world.burst(count)
		case "cut":
			world.cut()
			result, err = "done", nil
		case "move":
			result, err = "done", world.move(argument)
		case "end":
			result, err = world.end()
		default:
			err = fmt.Errorf("unknown command: %q", verb)
		}
		if err != nil {
			log.Fatalf("%s: %v", verb, err)
		}
		output.Encode(result)
	}
}
