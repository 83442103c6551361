package main

import (
	"testing"

	"github.com/idem-go/idem/examples/internal/tutorialtest"
)

func TestOutputIsAsInTheTutorial(t *testing.T) { tutorialtest.Check(t, main) }
