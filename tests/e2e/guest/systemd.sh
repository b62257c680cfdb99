# shellcheck shell=bash
# Checks the Debian package under systemd. The script `run` beside it calls these functions.

print_logs() { journalctl --unit emberkeep --unit redis-server --lines 60; }

property() { systemctl show emberkeep --value --property "$1"; }

first_boot() {
  systemctl --version | sed 1q
  eventually prints OK redis-cli SET origin redis
  systemctl disable --now redis-server
  # A minimal Debian lacks this program.
  test ! -e /bin/kill

  say "the installation starts the service"
  dpkg --install dist/*.deb
  prints active property ActiveState
  prints OK redis-cli SET greeting hello

  say "a reload applies a setting"
  echo 'max-memory = "300MiB"' >>/etc/emberkeep/emberkeep.toml
  systemctl reload emberkeep
  eventually prints $((300 << 20)) redis-cli CONFIG GET maxmemory

  say "the unit allows a tier in /mnt and a socket in /run, and a share of memory follows MemoryHigh"
  install -d -o emberkeep /mnt/nvme
  sed -i 's/"300MiB"/"50%"/' /etc/emberkeep/emberkeep.toml
  printf '%s\n' 'max-resident = "64MiB"' 'tier-dir = "/mnt/nvme"' 'unixsocket = "/run/emberkeep/redis.sock"' >>/etc/emberkeep/emberkeep.toml
  systemctl set-property emberkeep MemoryHigh=800M
  systemctl restart emberkeep
  prints hello redis-cli -s /run/emberkeep/redis.sock GET greeting
  prints '.+' ls /mnt/nvme
  prints $((400 << 20)) redis-cli CONFIG GET maxmemory

  say "the server feeds the watchdog, and is restarted after a kill and after a freeze"
  local fed
  fed=$(property WatchdogTimestampMonotonic)
  eventually has_fed_since "$fed"
  prints 0 property NRestarts
  kill -KILL "$(property MainPID)"
  eventually prints 1 property NRestarts
  eventually prints active property ActiveState
  kill -STOP "$(property MainPID)"
  eventually prints 2 property NRestarts
  eventually prints hello redis-cli GET greeting

  say "a second installation keeps the settings and the data"
  dpkg --install dist/*.deb
  prints hello redis-cli -s /run/emberkeep/redis.sock GET greeting
  sync
  prints OK redis-cli SET last acknowledged
}

has_fed_since() { [ "$(property WatchdogTimestampMonotonic)" -gt "$1" ]; }

second_boot() {
  say "the service starts after a reset, with the last write"
  eventually prints acknowledged redis-cli GET last

  say "the documented steps make Debian's redis-server.service run Emberkeep"
  sed -n '/^systemctl disable/,/^systemctl restart/p' docs/redis-server.md | sh -e
  prints /usr/bin/emberkeep readlink "/proc/$(systemctl show redis-server --value --property MainPID)/exe"
  prints redis redis-cli GET origin
  systemctl stop redis-server

  say "a purge stops the service and keeps the data"
  systemctl start emberkeep
  dpkg --purge emberkeep
  prints inactive property ActiveState
  test -e /var/lib/emberkeep/MANIFEST-0
}
