#!/bin/sh
# Follows the conventions of the official images of Redis and Valkey: arguments alone start the server, which gives up root if it can.
set -euf

as_redis='setpriv --reuid redis --regid redis --clear-groups --no-new-privs'

# grant <r|w> <path>: gives the user redis the files at this path that it cannot read, or write. Links are not followed.
# A read-only mount refuses that, and the server then reports what it cannot use.
grant() {
  # shellcheck disable=SC2086
  find "$2" -name lost+found -prune -o ! -type l ! -exec $as_redis test -r {} -a "-$1" {} ';' \
    -exec chown redis {} ';' -exec chmod "u+rX$1" {} ';' || true
}

# has_only <directory> <tests of find…>: whether all files in it pass the tests. Others may belong to another program.
has_only() {
  directory=$1
  shift
  foreign=$(find "$directory" -mindepth 1 -maxdepth 1 ! '(' "$@" ')' -print -quit)
  [ -z "$foreign" ] || echo "the owners in $directory are not changed, because it also has $foreign" >&2
  [ -z "$foreign" ]
}

fix_permissions() {
  if has_only . -name '*.rdb' -o -name '*.rdb.*' -o -name 'appendonly*' -o -name emberkeep -o -name lost+found; then
    grant w .
  fi
  # shellcheck disable=SC2086
  if [ -f "$1" ] && ! $as_redis test -r "$1" && has_only "$(dirname "$1")" -samefile "$1"; then
    grant r "$(dirname "$1")"
  fi
}

case ${1:-} in
  -* | *.conf) set -- redis-server "$@" ;;
esac
[ "$(umask)" != 0022 ] || umask 0077
case /${1:-} in
  */redis-server | */valkey-server)
    # shellcheck disable=SC2086
    set -- "$@" ${VALKEY_EXTRA_FLAGS:-}
    # Without capabilities, as with `cap_drop: [ALL]`, root cannot become another user.
    if [ "$(id -u)" = 0 ] && [ -z "${SKIP_DROP_PRIVS:-}" ] && $as_redis true 2>/dev/null; then
      [ -n "${SKIP_FIX_PERMS:-}" ] || fix_permissions "${2:-}"
      exec $as_redis "$@"
    fi
    ;;
esac
exec "$@"
