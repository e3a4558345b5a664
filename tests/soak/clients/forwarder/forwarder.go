package main

import (
	"io"
	"net"
	"sync"
)

// forwarder is the one address that clients know. Where it leads can change.
type forwarder struct {
	listener net.Listener
	mu       sync.Mutex
	target   string // Nobody is let through if it is empty.
	open     map[net.Conn]bool
}

func newForwarder(target string) (*forwarder, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	f := &forwarder{listener: listener, target: target, open: map[net.Conn]bool{}}
	go f.serve()
	return f, nil
}

func (f *forwarder) address() string { return f.listener.Addr().String() }

// move ends all connections; new ones lead to target.
func (f *forwarder) move(target string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.target = target
	for conn := range f.open {
		conn.Close()
	}
	clear(f.open)
}

func (f *forwarder) serve() {
	for {
		conn, err := f.listener.Accept()
		if err != nil {
			return
		}
		go f.forward(conn)
	}
}

func (f *forwarder) forward(conn net.Conn) {
	defer conn.Close()
	f.mu.Lock()
	target := f.target
	f.mu.Unlock()
	if target == "" {
		return
	}
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer server.Close()
	f.mu.Lock()
	moved := f.target != target
	if !moved {
		f.open[conn], f.open[server] = true, true
	}
	f.mu.Unlock()
	if moved {
		return
	}
	go func() {
		io.Copy(server, conn)
		server.Close()
	}()
	io.Copy(conn, server)
	f.mu.Lock()
	delete(f.open, conn)
	delete(f.open, server)
	f.mu.Unlock()
}
