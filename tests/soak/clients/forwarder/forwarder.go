// Package forwarder gives clients one address whose target can change.
package forwarder

import (
	"io"
	"net"
	"sync"
)

// Forwarder is a TCP proxy on loopback.
type Forwarder struct {
	listener net.Listener
	mu       sync.Mutex
	target   string // Connections are closed if it is empty.
	open     map[net.Conn]bool
}

// New listens on a free port.
func New(target string) (*Forwarder, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	f := &Forwarder{listener: listener, target: target, open: map[net.Conn]bool{}}
	go f.serve()
	return f, nil
}

// Address is the host and port for clients.
func (f *Forwarder) Address() string { return f.listener.Addr().String() }

// Move closes all connections; new ones go to target.
func (f *Forwarder) Move(target string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.target = target
	for conn := range f.open {
		conn.Close()
	}
	clear(f.open)
}

func (f *Forwarder) serve() {
	for {
		conn, err := f.listener.Accept()
		if err != nil {
			return
		}
		go f.forward(conn)
	}
}

func (f *Forwarder) forward(conn net.Conn) {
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
