// Pushes, adds and deletes with client_golang. The argument is the gateway's address.
package main

import (
	"log"
	"os"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/push"
)

func main() {
	group := func(name string) *push.Pusher {
		return push.New(os.Args[1], "go").Grouping("path", "/var/"+name).Grouping("with", "a space").Grouping("empty", "")
	}
	must := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	rows := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "go_rows_total", Help: "Rows."}, []string{"table"})
	rows.WithLabelValues("a").Add(3)
	rows.WithLabelValues("b").Add(4)
	classic := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "go_classic", Help: "Classic."})
	native := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "go_native", Help: "Native.", NativeHistogramBucketFactor: 1.1})
	both := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "go_both", Help: "Both.", NativeHistogramBucketFactor: 1.1, Buckets: []float64{1, 2}})
	summary := prometheus.NewSummary(prometheus.SummaryOpts{Name: "go_summary", Help: "Summary.", Objectives: map[float64]float64{0.5: 0.05}})
	for _, observer := range []prometheus.Observer{classic, native, both, summary} {
		observer.Observe(0.3)
		observer.Observe(1.7)
	}
	for _, name := range []string{"kept", "deleted"} {
		must(group(name).Collector(rows).Collector(classic).Collector(native).Collector(both).Collector(summary).Push())
	}
	rows.DeleteLabelValues("a")
	must(group("kept").Collector(rows).Add())
	must(group("deleted").Delete())
}
