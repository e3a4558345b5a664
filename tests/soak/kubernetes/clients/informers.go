package main

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
)

// informers watch all objects of both kinds.
type informers struct {
	client dynamic.Interface
	stores map[schema.GroupVersionResource]cache.Store
	mu     sync.Mutex
	errors map[string]int
}

// object is what is compared with etcd: the mod revision of its key, and the content.
type object struct {
	ResourceVersion string `json:"resource_version"`
	Number          int    `json:"number"`
}

func watchAll(ctx context.Context, client dynamic.Interface) (*informers, error) {
	all := &informers{client: client, stores: map[schema.GroupVersionResource]cache.Store{},
		errors: map[string]int{}}
	for resource := range kinds {
		objects := client.Resource(resource).Namespace(namespace)
		source := cache.ToListWatcherWithWatchListSemantics(&cache.ListWatch{
			ListWithContextFunc: func(ctx context.Context, options metav1.ListOptions) (runtime.Object, error) {
				return objects.List(ctx, options)
			},
			WatchFuncWithContext: objects.Watch,
		}, client)
		informer := cache.NewSharedIndexInformer(source, &unstructured.Unstructured{}, 0,
			cache.Indexers{})
		if err := informer.SetWatchErrorHandler(all.failed); err != nil {
			return nil, err
		}
		all.stores[resource] = informer.GetStore()
		go informer.RunWithContext(ctx)
		for began := time.Now(); !informer.HasSynced(); time.Sleep(10 * time.Millisecond) {
			if time.Since(began) > patience {
				return nil, fmt.Errorf("no list of %s within %v", resource.Resource, patience)
			}
		}
	}
	return all, nil
}

func (i *informers) failed(_ *cache.Reflector, err error) {
	reason := string(apierrors.ReasonForError(err))
	if reason == "" {
		reason = "connection"
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	i.errors[reason]++
}

func (i *informers) report() map[string]int {
	i.mu.Lock()
	defer i.mu.Unlock()
	return maps.Clone(i.errors)
}

func (i *informers) get(resource schema.GroupVersionResource, name string) *unstructured.Unstructured {
	found, exists, err := i.stores[resource].GetByKey(namespace + "/" + name)
	if err != nil || !exists {
		return nil
	}
	return found.(*unstructured.Unstructured)
}

func (i *informers) seen() map[string]object {
	seen := map[string]object{}
	for resource, store := range i.stores {
		for _, found := range store.List() {
			add(seen, resource, found.(*unstructured.Unstructured))
		}
	}
	return seen
}

// list retries a consistent list request until the API server can serve it.
func (i *informers) list(ctx context.Context) (map[string]object, error) {
	listed := map[string]object{}
	for resource := range kinds {
		objects := i.client.Resource(resource).Namespace(namespace)
		found, err := objects.List(ctx, metav1.ListOptions{})
		for began := time.Now(); err != nil; found, err = objects.List(ctx, metav1.ListOptions{}) {
			if time.Since(began) > patience {
				return nil, err
			}
			time.Sleep(50 * time.Millisecond)
		}
		for at := range found.Items {
			add(listed, resource, &found.Items[at])
		}
	}
	return listed, nil
}

func add(all map[string]object, resource schema.GroupVersionResource, one *unstructured.Unstructured) {
	all[resource.Resource+"/"+one.GetName()] = object{one.GetResourceVersion(), numberOf(one)}
}
