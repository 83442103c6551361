package pgstore

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
)

// callSite is a stack that is deep enough to reach the program's own code.
type callSite [16]uintptr

func callers() (site callSite) {
	runtime.Callers(2, site[:])
	return site
}

// String returns the program's file and line.
func (c callSite) String() string { return programLine(framesOf(c[:]), mainModule()) }

// tracedLine returns the program's file and line for a statement that pgx is tracing.
func tracedLine() string {
	var stack [64]uintptr // an ORM on database/sql has many frames
	frames := framesOf(stack[:runtime.Callers(2, stack[:])])
	// The program's own tracer may stand between pgx and ours.
	inPgx := slices.IndexFunc(frames, func(f runtime.Frame) bool { return strings.HasPrefix(f.Function, "github.com/jackc/pgx/v5.") })
	return programLine(frames[max(inPgx, 0):], mainModule())
}

func framesOf(stack []uintptr) (all []runtime.Frame) {
	for frames := runtime.CallersFrames(stack); ; {
		frame, more := frames.Next()
		if all = append(all, frame); !more {
			return all
		}
	}
}

var mainModule = sync.OnceValue(func() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		return info.Main.Path
	}
	return ""
})

// programLine returns the innermost call of the program. If all the work's code is in dependencies, it returns
// their innermost call.
func programLine(frames []runtime.Frame, module string) string {
	line := func(f runtime.Frame) string { return fmt.Sprintf("%s:%d", f.File, f.Line) }
	first := slices.IndexFunc(frames, func(f runtime.Frame) bool { return !isIdemstore(f) && !isPgx(f) })
	if first < 0 {
		return line(frames[len(frames)-1])
	}
	for _, f := range frames[first:] {
		if isIdemstore(f) { // it has called the work
			break
		}
		if isProgram(f, module) {
			return line(f)
		}
	}
	return line(frames[first])
}

func isIdemstore(f runtime.Frame) bool {
	return strings.HasPrefix(f.Function, "github.com/idem-go/idem/idemstore") && !strings.HasSuffix(f.File, "_test.go")
}

func isPgx(f runtime.Frame) bool { return strings.HasPrefix(f.Function, "github.com/jackc/pgx") }

// isProgram knows a dependency by the version in its file's path. Under -trimpath the main module can have one too.
func isProgram(f runtime.Frame, module string) bool {
	for _, prefix := range []string{"main.", module + ".", module + "/"} {
		if strings.HasPrefix(f.Function, prefix) {
			return true
		}
	}
	domain, _, hasPath := strings.Cut(f.Function, "/")
	isStandard := !hasPath || !strings.Contains(domain, ".")
	return strings.HasSuffix(f.File, "_test.go") || !isStandard && !strings.Contains(f.File, "@v") && !strings.Contains(f.File, "/vendor/")
}
