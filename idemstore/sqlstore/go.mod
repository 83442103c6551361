module github.com/idem-go/idem/idemstore/sqlstore

go 1.24.0

replace github.com/idem-go/idem => ../..

require github.com/idem-go/idem v0.0.0-20270103161855-23212160cff2
