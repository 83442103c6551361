module github.com/idem-go/idem/adapters/idemgorm

go 1.24.0

require (
	github.com/idem-go/idem v0.0.0-20270103161855-23212160cff2
	github.com/idem-go/idem/idemstore/sqlstore v0.0.0-20270103160756-cdca7da6b8b9
	gorm.io/gorm v1.31.2
)

require (
	github.com/jinzhu/inflection v1.0.0 // indirect
	github.com/jinzhu/now v1.1.5 // indirect
	golang.org/x/text v0.20.0 // indirect
)

replace (
	github.com/idem-go/idem => ../..
	github.com/idem-go/idem/idemstore/sqlstore => ../../idemstore/sqlstore
)
