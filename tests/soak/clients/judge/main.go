// Judge runs clients that record their requests and watches while they are moved between clusters,
// and checks the record for lost writes, stale reads, and missed or repeated events.
//
//	judge PRIMARY [CA CERT KEY]
//
// It reads these commands from stdin, in this order for each move, and responds with a line of JSON:
//
//	begin [PAUSE]           start 16 clients that pause this long after each request (200ms)
//	burst DURATION          run them at full speed for so long (optional)
//	archive                 read the primary's history so far, before a compaction (optional)
//	move STANDBY [REVISION] move them; a promotion has reported the writes after REVISION as lost
//	verdict                 stop them and check the record; both clusters must be reachable
//
// A cluster is trusted for the revisions that it made while it served the clients.
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"log"
	"math"
	"os"
	"strconv"
	"strings"
	"time"
)

func main() {
	if len(os.Args) == 5 {
		var err error
		if tlsConfig, err = loadTLS(os.Args[2], os.Args[3], os.Args[4]); err != nil {
			log.Fatal(err)
		}
	} else if len(os.Args) != 2 {
		log.Fatal("usage: judge PRIMARY [CA CERT KEY]")
	}
	session, err := newSession(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	respond("ready")
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		result, err := execute(session, lines.Text())
		if err != nil {
			log.Fatalf("%s: %v", lines.Text(), err)
		}
		respond(result)
	}
	if err := lines.Err(); err != nil {
		log.Fatal(err)
	}
}

func respond(result any) {
	if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
		log.Fatal(err)
	}
}

func execute(s *session, line string) (any, error) {
	verb, argument, _ := strings.Cut(line, " ")
	running := s.traffic != nil
	switch {
	case verb == "begin" && !running:
		pause, err := time.ParseDuration(cmp.Or(argument, calmPause.String()))
		if err != nil {
			return nil, err
		}
		s.begin(pause)
		return "done", nil
	case verb == "burst" && running:
		duration, err := time.ParseDuration(argument)
		if err != nil {
			return nil, err
		}
		s.traffic.burst(duration)
		return "done", nil
	case verb == "archive" && running:
		return "done", s.archive()
	case verb == "move" && running:
		standby, revision, lossy := strings.Cut(argument, " ")
		if !lossy {
			return "done", s.move(standby, math.MaxInt64)
		}
		kept, err := strconv.ParseInt(revision, 10, 64)
		if err != nil {
			return nil, err
		}
		return "done", s.move(standby, kept)
	case verb == "verdict" && s.standby != "":
		return s.verdict()
	}
	return nil, errors.New("unknown command, or out of order")
}
