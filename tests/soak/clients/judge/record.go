package main

// span is the time from a request to its response, in nanoseconds.
type span struct{ call, done int64 }

// write is a put or a delete.
type write struct {
	span
	key      string
	value    string // A delete puts it under receiptKey, so that the history shows whether it happened.
	deletes  bool
	revision int64 // Zero if the request failed; it may have been applied all the same.
}

// read is a successful range request.
type read struct {
	span
	prefix   string
	old      bool // The client specified the revision.
	revision int64
	found    state
}

// watch is one watch of all keys, however often the client library reconnected it.
type watch struct {
	from      int64
	events    []event
	compacted bool // Otherwise it ran until the end of the record.
}

// period is the part of the history that one cluster made.
type period struct {
	events []event
	last   int64
}

// record is the evidence about one move.
type record struct {
	writes         []write
	reads          []read
	watches        []watch
	compactedReads int

	before, after period
	opened        read  // All keys of the standby before the first client came.
	kept          int64 // A promotion reported the primary's later revisions as lost.
}

// reportedLost tells whether a revision is one that the promotion reported as lost.
func (r *record) reportedLost(revision int64) bool {
	return r.kept < revision && revision <= r.before.last
}
