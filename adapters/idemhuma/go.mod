module github.com/idem-go/idem/adapters/idemhuma

go 1.26.0

require (
	github.com/danielgtaylor/huma/v2 v2.40.0
	github.com/idem-go/idem v0.0.0-20270103161855-23212160cff2
	github.com/stretchr/testify v1.12.1
)

require go.yaml.in/yaml/v3 v3.0.6 // indirect

replace github.com/idem-go/idem => ../..
