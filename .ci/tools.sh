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
  [dashboard]='python3:python3 chromium:chromium chromedriver:chromium-driver'
  [differential]='redis-server:redis-server'
  [full]='mkfs.ext4:e2fsprogs mkfs.xfs:xfsprogs'
  [fuzz]='c++:g++'
  [grpc]='openssl:openssl protobuf-compiler protobuf-compiler-grpc python3-grpcio python3-protobuf'
  [hosts]='ip:iproute2 nft:nftables mkfs.ext4:e2fsprogs vde_switch:vde-switch wirefilter:vde-wirefilter'
  [kubernetes]='ip:iproute2 strip:binutils python3-yaml'
  [linters]='lua-check rubocop'
  [manual]='curl:curl redis-cli:redis-tools python3:python3'
  [metrics]='curl:curl promtool:prometheus'
  [packages]='buildah:buildah docker-compose:docker-compose ip:iproute2 man:man-db redis-server strace:strace systemd python3-yaml'
  [readme]='curl:curl'
  [s3]='curl:curl ip:iproute2'
  [scripts]='shellcheck:shellcheck python3-venv'
  [switch]='ip:iproute2 openssl:openssl redis-server'
  [syscalls]='strace:strace'
  [tls]='curl:curl openssl:openssl redis-cli:redis-tools python3-redis'
  [trace]='curl:curl zstd:zstd'
  [tutorial]='curl:curl ip:iproute2 redis-cli:redis-tools python3:python3'
)

# The packages of conda-forge, by the directory that they are installed in.
declare -A conda_packages_of=(
  [actionlint]='actionlint=1.7.12'
  [control_plane]='kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16'
  [deny]='cargo-deny=0.19.0'
  [grpcurl]='grpcurl=1.9.3'
  [macos]='zig=0.15.2'
  [redis8]='redis-server=8.8.0'
  [s3]='seaweedfs=4.18'
  [valkey9]='valkey-server=9.1.0'
)

# Debian systems in directories of their own, as arguments of mmdebstrap. They leave the packages of this machine alone.
declare -A debian_roots_of=(
  [guest]='--variant=apt --include=systemd-sysv,dbus,linux-image-cloud-amd64,tiny-initramfs,adduser,curl,redis-server
    --include=docker.io,docker-cli,docker-buildx,docker-compose trixie'
  [image_base]='--variant=apt --include=redis-tools,ca-certificates --chrooted-customize-hook="userdel redis" bookworm'
  [qemu]='--variant=extract --include=qemu-system-x86 bookworm'
)

# The packages of PyPI, by their virtual environment.
declare -A python_packages_of=(
  [openapi]='schemathesis==4.32.5 openapi-python-client==0.29.1'
  [python]='ruff==0.17.8 mypy==2.5.0'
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

# install_once <name> <what it must hold> <function>: unless the directory holds that, empties it and calls the function with both.
install_once() {
  local prefix=$tools/$1
  if [ "$(cat "$prefix/installed" 2>/dev/null)" = "$2" ]; then return; fi
  rm -rf "$prefix"
  "$3" "$prefix" "$2"
  echo "$2" >"$prefix/installed"
}

from_conda() { xargs micromamba create --quiet --yes --prefix "$1" --override-channels --channel conda-forge <<<"$2"; }

from_pypi() {
  python3 -m venv "$1"
  xargs "$1/bin/pip" install --quiet --disable-pip-version-check <<<"$2"
}

from_debian() {
  # The mounts of an interrupted installation end with this namespace, so the directory is safe to delete.
  xargs unshare --mount mmdebstrap --quiet --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/locale/*' <<<"$2 '$1'"
}

# debian_root <name>: installs this system in $tools/<name>.
debian_root() {
  .ci/install mmdebstrap:mmdebstrap
  install_once "$1" "${debian_roots_of[$1]}" from_debian
}

# conda_tools <name>: puts these packages of conda-forge on the PATH.
conda_tools() {
  install_once "$1" "${conda_packages_of[$1]}" from_conda
  PATH=$tools/$1/bin:$PATH
}

# python_tools <name>: installs these packages of PyPI in $tools/<name>.
python_tools() { install_once "$1" "${python_packages_of[$1]}" from_pypi; }
