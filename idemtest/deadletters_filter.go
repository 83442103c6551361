package idemtest

import (
	"errors"
	"slices"
	"strings"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemdlq"
)

func (c *deadLetterCheck[D]) listing() {
	g, bodies := c.join(c.setup.Run), numbered("m", 3)
	c.deadLetter(g, bodies...)
	if c.setup.RefusesList {
		if _, err := c.collect(c.setup.Queue, idemdlq.Filter{}); !errors.Is(err, idemdlq.ErrRefused) {
			c.Fatalf("List returned %v; want ErrRefused", err)
		}
	} else {
		c.listWithFilters(bodies)
	}
	for range pastDeliveryLimit {
		for _, err := range c.setup.Queue.List(c.Context(), idemdlq.Filter{}) {
			if err != nil && !c.setup.RefusesList {
				c.Fatalf("a repeated List returned %v", err)
			}
			break
		}
		c.awaitCount(len(bodies))
	}
	c.handledOnly(g)
	c.finish(g, bodies...)
}

func (c *deadLetterCheck[D]) listWithFilters(bodies []string) {
	letters := c.list(idemdlq.Filter{}, len(bodies))
	if got := c.describedBodies(letters); !slices.Equal(got, bodies) {
		c.Fatalf("List has the bodies %q; want %q", got, bodies)
	}
	last := letters[len(letters)-1]
	filter := idemdlq.Filter{IDs: []string{last.ID}, Origin: last.Origin, Limit: 1}
	if got := c.list(filter, 1)[0]; string(got.Body) != string(last.Body) {
		c.Fatalf("List with %+v has the body %q; want %q", filter, got.Body, last.Body)
	}
	c.list(idemdlq.Filter{Origin: "elsewhere"}, 0)
	c.list(idemdlq.Filter{Limit: 2}, 2)
}

func (c *deadLetterCheck[D]) limitedRedrive() {
	g, bodies := c.join(c.setup.Run), numbered("m", 5)
	c.deadLetter(g, bodies...)
	moved := c.redrive(idemdlq.Filter{Limit: 2}, 2)
	c.handledOnly(g, c.describedBodies(moved)...)
	c.awaitCount(3)
	c.redrive(idemdlq.Filter{Limit: 10}, 3)
	c.finish(g, bodies...)
	c.redrive(idemdlq.Filter{}, 0)
}

func (c *deadLetterCheck[D]) selectiveRedrive() {
	g, bodies := c.join(c.setup.Run), numbered("m", 3)
	c.deadLetter(g, bodies...)
	unknown := idemdlq.Filter{IDs: []string{"unknown"}}
	filter, middle := unknown, []string(nil)
	if !c.setup.RefusesList {
		letter := c.list(idemdlq.Filter{}, len(bodies))[1]
		filter, middle = idemdlq.Filter{IDs: []string{letter.ID}, Origin: letter.Origin}, []string{string(letter.Body)}
	}

	if c.setup.RefusesSelection {
		if moved, err := c.setup.Queue.Redrive(c.Context(), filter, nil); moved != 0 || !errors.Is(err, idemdlq.ErrRefused) {
			c.Fatalf("Redrive with %+v returned %d, %v; want 0 and ErrRefused", filter, moved, err)
		}
		c.awaitCount(len(bodies))
	} else {
		c.redrive(idemdlq.Filter{Origin: "elsewhere"}, 0)
		c.awaitCount(len(bodies))
		if moved, err := c.setup.Queue.Redrive(c.Context(), unknown, nil); moved != 0 || !errors.Is(err, idemdlq.ErrNotFound) {
			c.Fatalf("Redrive with %+v returned %d, %v; want 0 and ErrNotFound", unknown, moved, err)
		}
		c.awaitCount(len(bodies))
		if middle != nil {
			c.redrive(filter, len(middle))
		}
		c.handledOnly(g, middle...)
		c.awaitCount(len(bodies) - len(middle))
	}
	c.finish(g, bodies...)
}

func (c *deadLetterCheck[D]) badInput() {
	for _, filter := range []idemdlq.Filter{{Limit: -1}, {IDs: []string{}}} {
		_, listErr := c.collect(c.setup.Queue, filter)
		_, redriveErr := c.setup.Queue.Redrive(c.Context(), filter, nil)
		if !errors.Is(listErr, idem.ErrInvalidOption) || !errors.Is(redriveErr, idem.ErrInvalidOption) {
			c.Fatalf("with %+v List returned %v and Redrive %v; want ErrInvalidOption", filter, listErr, redriveErr)
		}
	}
	if c.setup.Missing != nil {
		_, listErr := c.collect(c.setup.Missing, idemdlq.Filter{})
		_, redriveErr := c.setup.Missing.Redrive(c.Context(), idemdlq.Filter{}, nil)
		if listErr == nil || redriveErr == nil {
			c.Fatalf("for a missing queue List returned %v and Redrive %v; want errors", listErr, redriveErr)
		}
	}
}

// list fails unless List yields so many dead letters, and removes none.
func (c *deadLetterCheck[D]) list(filter idemdlq.Filter, want int) []idemdlq.Letter {
	c.Helper()
	before := c.setup.Count(c)
	letters, err := c.collect(c.setup.Queue, filter)
	if err != nil || len(letters) != want {
		c.Fatalf("List with %+v returned %d dead letters and %v; want %d", filter, len(letters), err, want)
	}
	c.awaitCount(before)
	return letters
}

func (c *deadLetterCheck[D]) collect(queue idemdlq.Queue, filter idemdlq.Filter) (letters []idemdlq.Letter, _ error) {
	for letter, err := range queue.List(c.Context(), filter) {
		if err != nil {
			return letters, err
		}
		letters = append(letters, letter)
	}
	return letters, nil
}

// describedBodies fails unless each letter describes its message. It returns their bodies, sorted.
func (c *deadLetterCheck[D]) describedBodies(letters []idemdlq.Letter) (bodies []string) {
	c.Helper()
	for _, l := range letters {
		if l.ID == "" || l.Origin == "" || !strings.Contains(l.Error, errHandler.Error()) || l.Headers[tenantHeader] != tenant {
			c.Fatalf("a dead letter is %+v; want an ID, an Origin, the Error %q and the header %s", l, errHandler, tenantHeader)
		}
		bodies = append(bodies, string(l.Body))
	}
	return sorted(bodies)
}
