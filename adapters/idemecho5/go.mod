module github.com/idem-go/idem/adapters/idemecho5

go 1.25.0

require (
	github.com/idem-go/idem v0.0.0-20270103161855-23212160cff2
	github.com/labstack/echo/v5 v5.4.7
	github.com/stretchr/testify v1.12.1
)

require (
	go.yaml.in/yaml/v3 v3.0.6 // indirect
	golang.org/x/time v0.15.0 // indirect
)

replace github.com/idem-go/idem => ../..
