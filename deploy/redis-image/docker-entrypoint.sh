#!/bin/sh
# Follows the conventions of the official Redis image: arguments alone start the server, which does not run as root.
set -eu
case ${1:-} in
  -* | *.conf) set -- redis-server "$@" ;;
esac
case $(id -u):${1:-} in
  0:redis-server | 0:valkey-server)
    # A read-only file, such as a mounted configuration, may keep its owner. The server reports what it cannot write.
    find . ! -user redis -exec chown --no-dereference redis {} + || true
    exec setpriv --reuid redis --regid redis --clear-groups "$@"
    ;;
esac
exec "$@"
