// Pushes 1, 2, 3 … with client_golang until it is ended. The argument is the gateway's address.
package main

import (
	"log"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/push"
)

func main() {
	number := prometheus.NewGauge(prometheus.GaugeOpts{Name: "push_number", Help: "Number."})
	for {
		number.Inc()
		if err := push.New(os.Args[1], "go").Collector(number).Push(); err != nil {
			log.Print(err)
		}
		time.Sleep(500 * time.Millisecond)
	}
}
