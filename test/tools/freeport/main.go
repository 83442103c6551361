// Command freeport prints a free TCP port of the loopback interface.
package main

import (
	"fmt"
	"log"
	"math/rand/v2"
	"net"
)

// These ports lie below the kernel's ephemeral range, so no outgoing
// connection takes one while a server boots.
const firstPort, lastPort = 10000, 32000

func main() {
	var lastErr error
	for range 100 {
		port := firstPort + rand.IntN(lastPort-firstPort+1)
		listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
		if err == nil {
			listener.Close()
			fmt.Println(port)
			return
		}
		lastErr = err
	}
	log.Fatalf("no free port from %d to %d: %v", firstPort, lastPort, lastErr)
}
