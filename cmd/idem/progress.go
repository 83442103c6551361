package main

import "time"

// A long run reports after each progressStep things, and after progressInterval if it is slow.
const (
	progressStep     = 1000
	progressInterval = 5 * time.Second
)

// progress reports on standard error how far a command has come.
type progress struct {
	stderr     *messages
	verb, noun string
	count      int64
	printed    time.Time // when it last did, or began
}

func (p *progress) add(n int64) {
	before := p.count
	p.count += n
	if p.count/progressStep > before/progressStep || time.Since(p.printed) >= progressInterval {
		p.stderr.printf("%s %s so far.", p.verb, counted(p.count, p.noun))
		p.printed = time.Now()
	}
}
