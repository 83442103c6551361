// Package refundpb has the code that is generated from refund.proto. To regenerate it, install
// protoc (Debian: protobuf-compiler), and run in examples:
//
//	go install google.golang.org/protobuf/cmd/protoc-gen-go connectrpc.com/connect/cmd/protoc-gen-connect-go
//	go generate ./connect/refundpb
package refundpb

//go:generate protoc --go_out=paths=source_relative:. --connect-go_out=paths=source_relative,package_suffix,simple:. refund.proto
