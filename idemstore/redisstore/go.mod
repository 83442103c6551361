module github.com/idem-go/idem/idemstore/redisstore

go 1.26.0

require (
	github.com/idem-go/idem v0.0.0-20270103161855-23212160cff2
	github.com/redis/go-redis/v9 v9.24.1
	github.com/stretchr/testify v1.12.1
)

require (
	github.com/cespare/xxhash/v2 v2.3.0 // indirect
	go.uber.org/atomic v1.12.0 // indirect
	go.yaml.in/yaml/v3 v3.0.6 // indirect
	golang.org/x/sys v0.50.0 // indirect
)

replace github.com/idem-go/idem => ../..
