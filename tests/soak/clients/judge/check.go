package main

import (
	"fmt"
	"maps"
)

type violation string

const (
	lostWrite         violation = "lost write"
	lowerRevision     violation = "lower revision"
	staleRead         violation = "stale read"
	wrongOldRead      violation = "wrong read at an old revision"
	otherModRevision  violation = "other mod revision in an old read"
	notLinearizable   violation = "not linearizable"
	undecided         violation = "linearizability undecided"
	missedEvent       violation = "missed event"
	missedFirstDelete violation = "missed delete in the first revision"
	repeatedEvent     violation = "repeated event"
	repeatedPut       violation = "put repeated in a move"
	inventedEvent     violation = "invented event"
	reorderedEvent    violation = "reordered event"
)

type finding struct {
	Count   int    `json:"count"`
	Example string `json:"example"`
}

type verdict struct {
	Writes           int `json:"writes"`
	ReportedLost     int `json:"reported_lost"`
	Reads            int `json:"reads"`
	OldReads         int `json:"old_reads"`
	Events           int `json:"events"`
	CompactedReads   int `json:"compacted_reads"`
	CompactedWatches int `json:"compacted_watches"`

	Violations map[violation]finding `json:"violations"`
}

func (v *verdict) add(kind violation, format string, args ...any) {
	found := v.Violations[kind]
	if found.Count++; found.Count == 1 {
		found.Example = fmt.Sprintf(format, args...)
	}
	v.Violations[kind] = found
}

// check extends the history by one move, and checks the record of that move against it.
func check(h *history, r *record) verdict {
	v := verdict{CompactedReads: r.compactedReads, Violations: map[violation]finding{}}
	initial := h.at("", h.revision)
	h.extend(r.before.events, r.before.last)
	v.checkOpened(h, r)
	h.jump(r.opened.found, r.opened.revision)
	h.extend(r.after.events, r.after.last)

	v.checkWrites(h, r)
	for _, read := range r.reads {
		v.checkRead(h, read)
	}
	for _, watch := range r.watches {
		v.checkWatch(h, watch)
	}
	v.checkLinearizable(operations(h, r, initial))
	return v
}

// checkOpened finds writes that were missing from the standby when it was opened.
func (v *verdict) checkOpened(h *history, r *record) {
	if r.opened.revision < h.revision {
		v.add(lowerRevision, "opened at %d, the primary was at %d", r.opened.revision, h.revision)
	}
	expected := h.at("", r.kept)
	for _, key := range differingKeys(expected, r.opened.found) {
		if found := r.opened.found[key]; found.value != expected[key].value {
			v.add(lostWrite, "opened with %v, expected %v", found, expected[key])
		}
	}
}

func (v *verdict) checkWrites(h *history, r *record) {
	for _, w := range r.writes {
		if w.revision == 0 {
			continue
		}
		v.Writes++
		if r.reportedLost(w.revision) {
			v.ReportedLost++
		} else if h.byValue[w.value] != w.revision {
			v.add(lostWrite, "%s was acknowledged at %d and is not there", w.key, w.revision)
		}
	}
}

func (v *verdict) checkRead(h *history, r read) {
	kind := staleRead
	v.Reads++
	if r.old {
		kind = wrongOldRead
		v.OldReads++
	}
	expected := h.at(r.prefix, r.revision)
	if keys := differingKeys(expected, r.found); len(keys) > 0 {
		if r.old && maps.EqualFunc(expected, r.found, func(a, b event) bool { return a.value == b.value }) {
			kind = otherModRevision
		}
		v.add(kind, "at %d: got %v, expected %v", r.revision, r.found[keys[0]], expected[keys[0]])
	}
}

// checkWatch accepts any order of events within one revision.
func (v *verdict) checkWatch(h *history, w watch) {
	v.Events += len(w.events)
	received, last := map[event]bool{}, w.from-1
	for _, e := range w.events {
		if received[e] {
			v.add(repeatedEvent, "watch from %d: %v", w.from, e)
		} else if e.revision < last {
			v.add(reorderedEvent, "watch from %d: %v after %d", w.from, e, last)
		}
		received[e], last = true, max(last, e.revision)
	}
	if w.compacted {
		v.CompactedWatches++
	} else {
		last = h.revision
	}
	for _, c := range h.between(w.from, last) {
		if !received[c.event] {
			kind := missedEvent
			if c.value == "" && c.revision == w.from {
				kind = missedFirstDelete
			}
			v.add(kind, "watch from %d: %v", w.from, c.event)
		}
		delete(received, c.event)
	}
	for e := range received {
		kind := inventedEvent
		if h.isRepeatedPut(e) {
			kind = repeatedPut
		}
		v.add(kind, "watch from %d: %v", w.from, e)
	}
}

func differingKeys(one, other state) []string {
	all := state{}
	maps.Copy(all, one)
	maps.Copy(all, other)
	var keys []string
	for key := range all {
		if one[key] != other[key] {
			keys = append(keys, key)
		}
	}
	return keys
}
