module github.com/idem-go/idem/adapters/idemamqp

go 1.24.0

require (
	github.com/idem-go/idem v0.0.0-20270103161855-23212160cff2
	github.com/rabbitmq/amqp091-go v1.16.0
	github.com/stretchr/testify v1.12.1
)

require go.yaml.in/yaml/v3 v3.0.6 // indirect

replace github.com/idem-go/idem => ../..
