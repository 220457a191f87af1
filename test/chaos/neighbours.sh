# Runs the programs of ../support/lab/neighbours.sh on the hosts of lab.sh. A file in
# $LAB/HOST/neighbours stands for an enabled service, and holds its settings once it has worked.

NEIGHBOURS=${BASH_SOURCE%/*}/../support/lab/neighbours.sh
NEIGHBOUR_ORDER='ufw floating_address dnsmasq wg_quick tailscale'
# The provider serves on an address outside the underlay's subnet, which exit nodes don't open.
PROVIDER=198.51.100.250

# Runs a command on the other end of the VPNs.
on_provider() { NEIGHBOUR_FILES=$LAB/provider ip netns exec provider "$@"; }

# TAILSCALE is the directory with Tailscale's programs.
add_provider() {
  add_machine provider underlay 192.0.2.250/24
  ip -n provider address add $PROVIDER/32 dev lo
  ip -n provider route replace 192.0.2.0/24 dev eth0 src $PROVIDER
  ip -n provider route add default via 192.0.2.254
  on_provider "$NEIGHBOURS" configure 250 $PROVIDER none "$TAILSCALE"
  on_provider "$NEIGHBOURS" start_provider 1 2 3 4 5
}

# Prepares a running host for neighbours: HOST FLOATING_ADDRESS
admit_neighbours() {
  mkdir "$LAB/$1/neighbours"
  on "$1" "$NEIGHBOURS" configure "${1#host}" $PROVIDER "$2" "$TAILSCALE"
  boot_neighbours "$1"
}

route_to_provider() {
  [ -e "$LAB/$1/neighbours" ] || return 0
  if [ -e "$LAB/$1/site" ]; then
    ip -n "$(<"$LAB/$1/site")" route replace $PROVIDER via 192.0.2.250
    on "$1" "ip route replace $PROVIDER via \$(ip route show default | cut -d' ' -f3)"
  else
    on "$1" ip route replace $PROVIDER via 192.0.2.250
  fi
}

boot_neighbours() {
  [ -e "$LAB/$1/neighbours" ] || return 0
  route_to_provider "$1"
  on "$1" "$NEIGHBOURS" serve 7000
  on "$1" 'if iptables -S INPUT | grep -q "^-P INPUT DROP"; then
    for port in tcp:7000 tcp:53 udp:53; do iptables -A INPUT -p ${port%:*} --dport ${port#*:} -j ACCEPT; done
  fi'
  local name
  for name in $(list_neighbours "$1"); do start_neighbour "$1" "$name"; done
}

list_neighbours() {
  local name
  for name in $NEIGHBOUR_ORDER; do [ ! -e "$LAB/$1/neighbours/$name" ] || echo $name; done
}

# Each of these takes HOST NAME.
start_neighbour() {
  # The routers' own traffic stays out of the VPN, so that the faults of the underlay apply to it.
  [ "$2" != wg_quick ] || [ ! -e "$LAB/$1/site" ] ||
    on "$1" 'ip route replace 192.0.2.0/24 via $(ip route show default | cut -d" " -f3)'
  on "$1" "$NEIGHBOURS" "start_$2" 80 81 6783 6784
  : >"$LAB/$1/neighbours/$2"
}

stop_neighbour() {
  on "$1" "$NEIGHBOURS" "stop_$2"
  rm "$LAB/$1/neighbours/$2"
}

# Prints how a neighbour's settings have changed since the first call after its start.
compare_neighbour() {
  local record=$LAB/$1/neighbours/$2 settings
  settings=$(on "$1" "$NEIGHBOURS" "show_$2") || { echo "some are missing: $settings"; return; }
  [ -s "$record" ] || echo "$settings" >"$record"
  diff "$record" - <<<"$settings"
}

# Repairs a host's neighbours after the operator has flushed their rules.
restart_neighbours() {
  local names name
  names=$(list_neighbours "$1")
  for name in $(tac <<<"$names"); do stop_neighbour "$1" "$name"; done
  for name in $names; do start_neighbour "$1" "$name"; done
}
