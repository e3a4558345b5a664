package main

import (
	"math"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

const decidedWithin = 30 * time.Second

// access is a write or a read of one key; an absent key has the empty value.
type access struct {
	writes bool
	value  string
}

var register = porcupine.Model{
	Init: func() any { return "" },
	Step: func(value, input, _ any) (bool, any) {
		a := input.(access)
		return a.writes || a.value == value, a.value
	},
}

// operations sorts the requests by key. It leaves out those within a reported loss, and failed
// writes that the history does not have.
func operations(h *history, r *record, initial state) map[string][]porcupine.Operation {
	byKey := map[string][]porcupine.Operation{}
	add := func(key string, a access, s span) {
		byKey[key] = append(byKey[key], porcupine.Operation{Input: a, Call: s.call, Return: s.done})
	}
	for key, e := range initial {
		add(key, access{true, e.value}, span{-2, -1})
	}
	for _, w := range r.writes {
		if w.revision == 0 {
			w.revision, w.done = h.byValue[w.value], math.MaxInt64
		}
		if w.deletes {
			w.value = ""
		}
		if w.revision != 0 && !r.reportedLost(w.revision) {
			add(w.key, access{true, w.value}, w.span)
		}
	}
	for _, read := range r.reads {
		if read.old || r.reportedLost(read.revision) {
			continue
		}
		for key := range byKey {
			if strings.HasPrefix(key, read.prefix) {
				add(key, access{false, read.found[key].value}, read.span)
			}
		}
	}
	return byKey
}

// checkLinearizable finds reads that are right for their revision, but too old for their time.
func (v *verdict) checkLinearizable(byKey map[string][]porcupine.Operation) {
	for key, operations := range byKey {
		switch porcupine.CheckOperationsTimeout(register, operations, decidedWithin) {
		case porcupine.Illegal:
			v.add(notLinearizable, "%d requests for %s", len(operations), key)
		case porcupine.Unknown:
			v.add(undecided, "%d requests for %s", len(operations), key)
		}
	}
}
