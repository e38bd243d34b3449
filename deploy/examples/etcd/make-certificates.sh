#!/bin/sh -e
# Writes a CA to certs/, and for each member and for clients one file with key and certificate.
# Run it again to renew the certificates: the CA stays.
umask 077
mkdir -p "$(dirname "$0")/certs"
cd "$(dirname "$0")/certs"

certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "$@"
}

[ -f ca.crt ] || certificate -subj "/CN=etcd CA" -days 3650 -keyout ca.key -out ca.crt
for name in etcd1 etcd2 etcd3 client; do
    certificate -subj "/CN=$name" -days 825 -CA ca.crt -CAkey ca.key -keyout - \
        -addext "basicConstraints=CA:FALSE" \
        -addext "extendedKeyUsage=serverAuth,clientAuth" \
        -addext "subjectAltName=DNS:$name,DNS:localhost" >"$name.pem"
done
