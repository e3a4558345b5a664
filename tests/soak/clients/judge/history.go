package main

import (
	"cmp"
	"slices"
	"sort"
	"strings"
)

// event is a put, or a delete if the value is empty. No two requests write the same value.
type event struct {
	key      string
	value    string
	revision int64
}

// change is an event with the first revision that shows it. That is the event's own revision, unless
// a move replaced the key with an older one.
type change struct {
	event
	visible int64
}

// rewrite is a move's last put of a key. The move's revisions start at first.
type rewrite struct {
	last  event
	first int64
}

// state holds the last put of each existing key.
type state map[string]event

// history is the one sequence of changes that clients may see, across all moves.
type history struct {
	revision int64 // The history is complete up to here.
	changes  []change
	byKey    map[string][]change
	byValue  map[string]int64 // The revision that first wrote each value.
	rewrites []rewrite
}

func newHistory() *history {
	return &history{revision: 1, byKey: map[string][]change{}, byValue: map[string]int64{}}
}

// extend appends events, which are in order and complete up to revision.
func (h *history) extend(events []event, revision int64) {
	for _, e := range events {
		h.add(change{e, e.revision})
	}
	h.revision = revision
}

func (h *history) add(c change) {
	h.changes = append(h.changes, c)
	h.byKey[c.key] = append(h.byKey[c.key], c)
	if _, known := h.byValue[c.value]; !known {
		h.byValue[c.value] = c.visible
	}
}

// jump continues the history with the keys of a standby that was opened at revision. A key that the
// promotion wrote again is an ordinary event. Any other difference becomes an event that no cluster
// delivers, so a watch that crosses the move without "compacted" misses it.
func (h *history) jump(opened state, revision int64) {
	previous, next := h.at("", h.revision), h.revision+1
	var events []event
	for key, e := range opened {
		if e != previous[key] {
			events = append(events, e)
		}
	}
	for key := range previous {
		if _, exists := opened[key]; !exists {
			events = append(events, event{key: key})
		}
	}
	slices.SortFunc(events, func(a, b event) int { return cmp.Compare(a.revision, b.revision) })
	for _, e := range events {
		h.add(change{e, max(e.revision, next)})
		h.rewrites = append(h.rewrites, rewrite{e, next})
	}
	h.revision = revision
}

// isRepeatedPut is true if a move wrote the same key and value again after e. A move puts a merged
// key once for each version that it lacks, and the opened standby shows only the last of those puts.
func (h *history) isRepeatedPut(e event) bool {
	return slices.ContainsFunc(h.rewrites, func(r rewrite) bool {
		isSame := e.key == r.last.key && e.value == r.last.value
		return isSame && r.first <= e.revision && e.revision < r.last.revision
	})
}

// at returns the keys with a prefix as they were at a revision.
func (h *history) at(prefix string, revision int64) state {
	found := state{}
	for key, changes := range h.byKey {
		if !strings.HasPrefix(key, prefix) {
			continue
		}
		if n := countUpTo(changes, revision); n > 0 && changes[n-1].value != "" {
			found[key] = changes[n-1].event
		}
	}
	return found
}

// between returns the changes from one revision to another, both included.
func (h *history) between(first, last int64) []change {
	changes := h.changes[:countUpTo(h.changes, last)]
	return changes[countUpTo(changes, first-1):]
}

func countUpTo(changes []change, revision int64) int {
	return sort.Search(len(changes), func(i int) bool { return changes[i].visible > revision })
}
