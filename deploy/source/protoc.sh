#!/bin/sh
# Replaces protoc in the source archive. Its only caller is etcd-client's build script, which asks for a descriptor set.
set -eu

while [ "$1" != -o ]; do shift; done
cat "${0%/*}/etcd.binpb" >"$2"
