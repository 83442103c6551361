module github.com/idem-go/idem/adapters/idemlambda

go 1.26

require (
	github.com/aws/aws-lambda-go v1.55.1
	github.com/idem-go/idem v0.0.0-20270103161855-23212160cff2
	github.com/stretchr/testify v1.12.1
)

require go.yaml.in/yaml/v3 v3.0.6 // indirect

replace github.com/idem-go/idem => ../..
