package main

import (
	"maps"
	"math"
	"slices"
	"testing"
)

var (
	a2 = event{"a", "first", 2}
	a3 = event{"a", "second", 3}
	b9 = event{"b", "third", 9}
)

// faultless has two writes on the primary, a move, and one write on the standby.
func faultless() *record {
	return &record{
		writes: []write{
			{span: span{0, 1}, key: "a", value: a2.value, revision: 2},
			{span: span{2, 3}, key: "a", value: a3.value, revision: 3},
			{span: span{4, 5}, key: "b", value: b9.value, revision: 9},
		},
		reads: []read{
			{span: span{6, 7}, prefix: "a", revision: 9, found: state{"a": a3}},
			{span: span{8, 9}, prefix: "a", revision: 2, found: state{"a": a2}, old: true},
		},
		watches: []watch{{from: 2, events: []event{a2, a3, b9}}},
		before:  period{[]event{a2, a3}, 3},
		opened:  read{revision: 8, found: state{"a": a3}},
		after:   period{[]event{b9}, 9},
		kept:    math.MaxInt64,
	}
}

func TestCheck(t *testing.T) {
	expect := func(name string, alter func(*record), expected ...violation) {
		t.Run(name, func(t *testing.T) {
			r := faultless()
			alter(r)
			found := check(newHistory(), r).Violations
			slices.Sort(expected)
			if !slices.Equal(slices.Sorted(maps.Keys(found)), expected) {
				t.Errorf("found %v, expected %v", found, expected)
			}
		})
	}
	drop := func(r *record) { r.opened.found["a"], r.reads[0].found["a"] = a2, a2 }
	deliver := func(events ...event) func(*record) {
		return func(r *record) { r.watches[0].events = events }
	}

	expect("no fault", func(*record) {})
	expect("failed write that was applied", func(r *record) { r.writes[1].revision = 0 })
	expect("dropped write", drop, lostWrite, notLinearizable, missedEvent)
	expect("write in no history", func(r *record) { r.writes[2].value = "other" }, lostWrite)
	expect("reported loss, watch not told", func(r *record) { drop(r); r.kept = 2 }, missedEvent)
	expect("reported loss, watch told", func(r *record) {
		drop(r)
		r.kept, r.watches[0] = 2, watch{2, []event{a2, a3}, true}
	})
	expect("key written again", func(r *record) {
		again := event{"a", a3.value, 5}
		r.opened.found["a"], r.reads[0].found["a"] = again, again
		deliver(a2, a3, again, b9)(r)
	})
	writeTwice := func(first event) func(*record) {
		return func(r *record) {
			again := event{"a", a3.value, 5}
			r.opened.found["a"], r.reads[0].found["a"] = again, again
			deliver(a2, a3, first, again, b9)(r)
		}
	}
	expect("key written again twice", writeTwice(event{"a", a3.value, 4}), repeatedPut)
	expect("older value written in a move", writeTwice(event{"a", a2.value, 4}), inventedEvent)
	expect("standby below the primary", func(r *record) { r.opened.revision = 2 }, lowerRevision)
	expect("old value", func(r *record) { r.reads[0].found["a"] = a2 }, staleRead, notLinearizable)
	expect("old value and revision", func(r *record) { r.reads[1].old = false }, notLinearizable)
	expect("merged past", func(r *record) { r.reads[1].found["a"] = a3 }, wrongOldRead)
	expect("merged mod revision", func(r *record) {
		r.reads[1].found["a"] = event{"a", a2.value, 1}
	}, otherModRevision)
	expect("gap", deliver(a2, b9), missedEvent)
	expect("silent watch", deliver(a2, a3), missedEvent)
	expect("gap before compacted", func(r *record) {
		r.watches[0] = watch{2, []event{a3}, true}
	}, missedEvent)
	expect("delete at the compact revision", func(r *record) {
		r.before.events = append(r.before.events, event{"c", "", 3})
		r.watches[0] = watch{from: 3, events: []event{a3, b9}}
	}, missedFirstDelete)
	expect("repetition", deliver(a2, a3, a3, b9), repeatedEvent)
	expect("wrong order", deliver(a3, a2, b9), reorderedEvent)
	expect("extra event", deliver(a2, a3, event{"a", a3.value, 4}, b9), inventedEvent)
}
