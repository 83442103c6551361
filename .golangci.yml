# Short on purpose: each linter here has found, or would find, a real fault in
# code of this kind. Matters of taste are left to gofmt and to review.
version: "2"

run:
  timeout: 10m
  tests: true

linters:
  # errcheck, govet, ineffassign, staticcheck, unused
  default: standard
  enable:
    - bodyclose # the HTTP tests open many responses
    - depguard # the root package imports the standard library only
    - errorlint # errors come joined and wrapped: == misses them
    - nolintlint # a silenced finding names its linter and its reason
    - revive # every exported symbol is documented
    - testifylint # require in a goroutine stops the wrong one
    - unconvert
    - usestdlibvars
  settings:
    depguard:
      rules:
        root:
          list-mode: strict
          files: ["!$test", "!**/adapters/**", "!**/cmd/**", "!**/examples/**", "!**/test/**", "!**/idemstore/*store/**"]
          allow: [$gostd, github.com/idem-go/idem]
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: exported
          # Constants say "Begun: …", which reads better in a list of them.
          arguments: [disableChecksOnConstants]
        - name: package-comments
        - name: context-as-argument
        - name: error-naming
        - name: receiver-naming
    staticcheck: # faults and simplifications; not its matters of style
      checks: [all, -QF*, -ST*]
    testifylint: # what makes a test pass or fail wrongly, no matters of taste
      disable-all: true
      enable: [blank-import, error-is-as, expected-actual, go-require, nil-compare, useless-assert]
  exclusions:
    # Close, and printing for a person: nobody to tell of a failure.
    presets: [std-error-handling]
    rules:
      # The same goes for whatever a test puts off to its end.
      - path: _test\.go
        linters: [errcheck]
        source: '^\s*defer '

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
