// Command clients does what controllers do: it watches objects through informers, changes what it
// sees, and elects a leader. It responds to each command on stdin with a line of JSON.
//
//	burst N   change, create and delete N objects at full speed
//	pause     stop the controller
//	go        resume the controller from the informers' state
//	moved     the API server now uses another etcd
//	touch     change the objects that were not changed so far
//	seen      the informers' objects
//	list      the API server's objects
//	report    the errors, and the longest write downtime
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"
)

// The timeout for any expected event.
const patience = 60 * time.Second

type world struct {
	informers  *informers
	controller *controller
	burster    *burster
	election   *election
}

type report struct {
	Controller controlled     `json:"controller"`
	Informers  map[string]int `json:"informer_errors"`
	Election   elected        `json:"election"`
}

func begin(ctx context.Context, config *rest.Config, lease time.Duration) (*world, error) {
	client, err := dynamic.NewForConfig(config)
	if err != nil {
		return nil, err
	}
	if err := createAll(ctx, client); err != nil {
		return nil, err
	}
	w := &world{burster: newBurster(client)}
	if w.informers, err = watchAll(ctx, client); err != nil {
		return nil, err
	}
	if w.election, err = elect(ctx, config, lease); err != nil {
		return nil, err
	}
	w.controller = newController(client, w.informers)
	w.controller.start(ctx)
	return w, nil
}

func (w *world) obey(ctx context.Context, verb, argument string) (any, error) {
	switch verb {
	case "burst":
		count, err := strconv.Atoi(argument)
		if err != nil {
			return nil, err
		}
		return w.burster.burst(ctx, count)
	case "pause":
		w.controller.pause()
	case "go":
		w.controller.forget()
		w.controller.start(ctx)
	case "moved":
		w.controller.setMoved()
	case "touch":
		return "done", w.controller.touch(ctx)
	case "seen":
		return w.informers.seen(), nil
	case "list":
		return w.informers.list(ctx)
	case "report":
		return report{w.controller.report(), w.informers.report(), w.election.report()}, nil
	default:
		return nil, fmt.Errorf("no such verb")
	}
	return "done", nil
}

func main() {
	config := &rest.Config{QPS: -1}
	flag.StringVar(&config.Host, "server", "", "URL of the API server")
	flag.StringVar(&config.BearerToken, "token", "", "who we are")
	flag.StringVar(&config.CAFile, "cacert", "", "CA of the API server")
	lease := flag.Duration("lease", 15*time.Second, "how long a leader may be silent")
	flag.Parse()
	klog.LogToStderr(false)
	klog.SetOutput(io.Discard)
	ctx := context.Background()
	world, err := begin(ctx, config, *lease)
	if err != nil {
		log.Fatal(err)
	}
	output := json.NewEncoder(os.Stdout)
	output.Encode("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		verb, argument, _ := strings.Cut(lines.Text(), " ")
		result, err := world.obey(ctx, verb, argument)
		if err != nil {
			log.Fatalf("%s: %v", lines.Text(), err)
		}
		output.Encode(result)
	}
}
