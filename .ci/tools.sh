# shellcheck shell=bash
# Installs what the checks need, unless it is there. Programs that Debian lacks go into the build directory.

tools=${CARGO_TARGET_DIR:?}/tools
PATH=$tools/bin:$PATH

# Debian's packages by the step that needs them. "command:package" accepts a command from another source.
declare -A packages_of=(
  [alerts]='promtool:prometheus python3-yaml'
  [browser]='python3:python3 chromium:chromium'
  [clients]='redis-cli:redis-tools redis-server:redis-server python3-venv ruby-sidekiq'
  [conventions]='curl:curl openssl:openssl python3-venv'
  [dashboard]='python3:python3 chromium:chromium chromedriver:chromium-driver npm:npm'
  [differential]='redis-server:redis-server'
  [full]='mkfs.ext4:e2fsprogs'
  [fuzz]='c++:g++'
  [grpc]='openssl:openssl protobuf-compiler protobuf-compiler-grpc python3-grpcio python3-protobuf'
  [kubernetes]='ip:iproute2 strip:binutils python3-yaml'
  [manual]='curl:curl redis-cli:redis-tools python3:python3'
  [metrics]='curl:curl promtool:prometheus'
  [network]='ip:iproute2 nft:nftables'
  [nemesis]='ip:iproute2 nft:nftables mkfs.ext4:e2fsprogs vde_switch:vde-switch wirefilter:vde-wirefilter'
  [packages]='buildah:buildah docker-compose:docker-compose ip:iproute2 man:man-db strace:strace systemd python3-yaml'
  [readme]='curl:curl'
  [s3]='curl:curl ip:iproute2'
  [scripts]='shellcheck:shellcheck python3-venv'
  [syscalls]='strace:strace'
  [tls]='curl:curl openssl:openssl redis-cli:redis-tools python3-redis'
  [trace]='curl:curl zstd:zstd'
)

# install_for <step…>
install_for() {
  local step
  for step in "$@"; do echo "${packages_of[$step]}"; done | xargs .ci/install
}

# cargo_tool <crate> <version>. Unoptimised, because these programs mostly wait for the compiler.
cargo_tool() {
  if [ "$("$1" --version 2>/dev/null)" = "$1 $2" ]; then return; fi
  CARGO_PROFILE_DEV_DEBUG=none cargo install "$1@$2" --locked --debug --force --root "$tools" --target-dir "$tools/build"
}

# conda_tools <name> <package…>: puts packages of conda-forge on the PATH.
conda_tools() {
  local prefix=$tools/$1
  shift
  if [ "$(cat "$prefix/installed" 2>/dev/null)" != "$*" ]; then
    rm -rf "$prefix"
    micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$@"
    echo "$*" >"$prefix/installed"
  fi
  PATH=$prefix/bin:$PATH
}
