package main

import (
	"context"
	"slices"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	coordination "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
)

// election has two candidates.
type election struct {
	client  *coordination.CoordinationV1Client
	lease   time.Duration // How long a leader may be silent.
	mu      sync.Mutex
	leading int
	result  elected
}

type elected struct {
	Leaders     []string `json:"leaders"` // In their order, one more for each change.
	Ended       int      `json:"ended"`   // How often a leader gave up.
	MostLeaders int      `json:"most_leaders"`
}

func elect(ctx context.Context, config *rest.Config, lease time.Duration) (*election, error) {
	client, err := coordination.NewForConfig(config)
	if err != nil {
		return nil, err
	}
	e := &election{client: client, lease: lease}
	for _, name := range []string{"first", "second"} {
		go func() {
			for ctx.Err() == nil {
				e.stand(ctx, name)
			}
		}()
		for began := time.Now(); len(e.report().Leaders) == 0 && time.Since(began) < patience; {
			time.Sleep(10 * time.Millisecond)
		}
	}
	return e, nil
}

// stand returns when the candidate has lost the leadership.
func (e *election) stand(ctx context.Context, name string) {
	leads := false
	leaderelection.RunOrDie(ctx, leaderelection.LeaderElectionConfig{
		Lock: &resourcelock.LeaseLock{
			LeaseMeta:  metav1.ObjectMeta{Namespace: namespace, Name: "election"},
			Client:     e.client,
			LockConfig: resourcelock.ResourceLockConfig{Identity: name},
		},
		LeaseDuration: e.lease,
		RenewDeadline: e.lease * 2 / 3,
		RetryPeriod:   2 * time.Second,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(context.Context) {
				e.mu.Lock()
				defer e.mu.Unlock()
				leads = true
				e.leading++
				e.result.MostLeaders = max(e.result.MostLeaders, e.leading)
				e.result.Leaders = append(e.result.Leaders, name)
			},
			OnStoppedLeading: func() {
				e.mu.Lock()
				defer e.mu.Unlock()
				if leads {
					e.leading--
					e.result.Ended++
				}
			},
		},
	})
}

func (e *election) report() elected {
	e.mu.Lock()
	defer e.mu.Unlock()
	result := e.result
	result.Leaders = slices.Clone(result.Leaders)
	return result
}
