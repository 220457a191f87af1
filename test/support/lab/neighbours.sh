#!/bin/bash
# Other programs that share a host with the router: neighbours.sh FUNCTION [ARGUMENT...], run on the
# machine concerned. neighbours.ts says what must work while each of them runs.
#
#   host N ══ wg0 172.29.0.N, with the default route ══╦══ provider 172.29.0.254, and 203.0.113.80 behind it
#          ══ tailscale0 ══════════════════════════════╝   100.64.0.1, and Tailscale's control server
#
# Each neighbour has the functions start_NAME, stop_NAME and show_NAME. The last prints its settings.
set -eo pipefail

FILES=${NEIGHBOUR_FILES:-/etc/neighbours}
[ ! -e "$FILES/site" ] || . "$FILES/site"

# Describes this machine: NUMBER PROVIDER_ADDRESS FLOATING_ADDRESS TAILSCALE_DIRECTORY
configure() {
  mkdir -p "$FILES"
  echo "number=$1 provider=$2 floating=$3 programs=$4" >"$FILES/site"
}

in_background() {
  setsid "${@:2}" </dev/null >>"$FILES/$1.log" 2>&1 &
  echo $! >"$FILES/$1.pid"
}

end_process() {
  local pid
  pid=$(<"$FILES/$1.pid")
  kill "$pid"
  # The hosts' init processes do not reap orphans promptly.
  while grep -qs '^State:.[^Z]' "/proc/$pid/status"; do sleep 0.05; done
}

# Tells each client this machine's number and the client's address: PORT...
serve() {
  local port
  for port; do
    in_background "port$port" socat "TCP4-LISTEN:$port,fork,reuseaddr" "SYSTEM:echo $number \$SOCAT_PEERADDR"
  done
}

# Prints what a TCP server says, or `closed`: ADDRESS PORT [SOURCE_ADDRESS]
ask() {
  local wait=${WAIT_SECONDS:-1}
  socat -T "$wait" -u "TCP4:$1:$2,connect-timeout=$wait${3:+,bind=$3}" - 2>/dev/null | grep . || echo closed
}

# Prints whether a port without a server is `refused` or `filtered`: ADDRESS PORT
knock() {
  local error
  error=$(LC_ALL=C socat -u "TCP4:$1:$2,connect-timeout=${WAIT_SECONDS:-1}" - 2>&1) || true
  case $error in *refused*) echo refused ;; *'timed out'*) echo filtered ;; *) echo "$error" ;; esac
}

# Prints the IPv4 addresses of a name, or `unknown`: NAME SERVER
resolve() {
  timeout "${WAIT_SECONDS:-1}" busybox nslookup -type=a "$1" "$2" 2>/dev/null |
    sed -n '/^Name:/,$s/^Address: //p' | grep . || echo unknown
}

# Runs the other end of both VPNs, for the hosts with these numbers: NUMBER...
start_provider() {
  local host
  ip address add 203.0.113.80/32 dev lo
  serve 7000
  in_background hub "$programs/tailscale-hub" "$provider"
  wireguard-go provider 2>/dev/null >&2
  wg set provider listen-port 51820 private-key <(private_key "$number")
  for host; do
    wg set provider peer "$(private_key "$host" | wg pubkey)" allowed-ips "172.29.0.$host/32"
  done
  ip address add 172.29.0.254/24 dev provider
  ip link set provider mtu 1200 up
  sysctl -qw net.ipv4.ip_forward=1
  nft 'table ip provider {
    chain leaving { type nat hook postrouting priority 100; iifname provider masquerade; }
  }'
  until ss -Hltn 'sport = 80' | grep -q .; do sleep 0.05; done
  start_tailscale
}

# Tailscale

tailscale() { TS_BE_CLI=1 "$programs/tailscaled" --socket="$FILES/tailscale.sock" "$@"; }

start_tailscale() {
  # An empty environment keeps the daemon away from the test machine's HTTP proxy.
  in_background tailscale env -i PATH="$PATH" TS_LOGS_DIR="$FILES" "$programs/tailscaled" \
    --no-logs-no-support --port=41641 --statedir="$FILES" --socket="$FILES/tailscale.sock"
  until tailscale status --json &>/dev/null; do kill -0 $!; sleep 0.05; done
  # Like its service, the daemon logs in by itself from then on.
  [ ! -e "$FILES/has-logged-in" ] || return 0
  tailscale up --accept-dns=false --hostname="host$number" --login-server="http://$provider"
  touch "$FILES/has-logged-in"
}

stop_tailscale() { end_process tailscale; }

show_tailscale() {
  ip rule | grep '^52[1357]0:'
  ip route show table 52 100.64.0.1
  ip -4 -brief address show tailscale0
  iptables-save | grep -e '^-A ts-' -e '-j ts-'
}

# Like `ask`, for a device of the tailnet: NUMBER PORT
ask_tailnet() { ask "$(tailscale ip -4 "host$1")" "$2"; }

# wg-quick

private_key() { printf 'key%4d%25s' "$1" '' | base64; }

start_wg_quick() {
  # If Tailscale has just stopped, the router needs a moment to move its rules back.
  timeout 10 sh -c 'while ip rule | grep -qE "^[0-9]{1,4}:.* proto 87"; do sleep 0.1; done' || true
  install -m 600 /dev/stdin "$FILES/wg0.conf" <<END
[Interface]
PrivateKey = $(private_key "$number")
Address = 172.29.0.$number/32
MTU = 1200
[Peer]
PublicKey = $(private_key 250 | wg pubkey)
Endpoint = $provider:51820
AllowedIPs = 0.0.0.0/0
PersistentKeepalive = 5
END
  wg-quick up "$FILES/wg0.conf" </dev/null &>"$FILES/wg0.log" || ! cat "$FILES/wg0.log"
}

stop_wg_quick() { wg-quick down "$FILES/wg0.conf" &>"$FILES/wg0.log" || ! cat "$FILES/wg0.log"; }

# Like `ask`, from the provider through a host's tunnel: NUMBER ADDRESS PORT
ask_through_wg_quick() {
  wg set provider peer "$(private_key "$1" | wg pubkey)" allowed-ips "172.29.0.$1/32,$2/32"
  ip route add "$2" dev provider table 100
  ip rule add priority 100 to "$2" table 100
  ask "$2" "$3"
}

show_wg_quick() {
  ip rule | grep -e 'lookup 51820' -e 'from all lookup main suppress_prefixlength 0 *$'
  ip route show table 51820
  # The router adds a chain of its own to each chain that may drop bridged frames.
  nft list table ip wg-quick-wg0 | sed '/chain weave\//,/}/d; /jump weave\//d; /^$/d'
  sysctl net.ipv4.conf.all.src_valid_mark
}

# ufw

# Enables ufw with the neighbours' ports open, and these: PORT...
start_ufw() {
  local ports
  ports=$(IFS=,; set -- 53 7000 7002 "$@"; echo "$*")
  ufw allow "$ports/tcp" >/dev/null
  ufw allow "$ports/udp" >/dev/null
  ufw --force enable >/dev/null
}

stop_ufw() { ufw disable >/dev/null; }

show_ufw() { iptables -S | grep -e '^-P' -e ufw-; }

# A DNS filter

# It listens on the wildcard address, unless another resolver has the loopback address.
start_dnsmasq() {
  local options=()
  ! ss -Hlun 'sport = 53' | grep -q 127.0.0.1 || options=(--bind-dynamic --except-interface=lo)
  in_background dnsmasq dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file= --user=root \
    --no-resolv --no-hosts --local=/#/ --address=/ads.example.com/203.0.113.53 "${options[@]}"
  until ss -Hlunp 'sport = 53' | grep -q "pid=$!,"; do kill -0 $!; sleep 0.05; done
}

stop_dnsmasq() { end_process dnsmasq; }

show_dnsmasq() { cat "/proc/$(<"$FILES/dnsmasq.pid")/comm"; }

# A Compose project, which needs a running Docker with the image `busybox`

compose() { docker compose --progress quiet --project-directory "$FILES/media" "$@"; }

# Its published port relays to the provider, so one connection tests both directions.
start_compose() {
  mkdir -p "$FILES/media"
  cat >"$FILES/media/compose.yaml" <<END
services:
  web:
    image: busybox
    command: [nc, -ll, -p, '80', -e, nc, $provider, '7000']
    ports: ['7002:80']
    restart: always
    stop_signal: SIGKILL
networks:
  default:
    driver_opts: { com.docker.network.bridge.name: media0 }
    ipam: { config: [subnet: 172.28.0.0/24] }
END
  compose up -d
}

stop_compose() { compose down; }

show_compose() {
  docker inspect media-web-1 --format \
    '{{.State.Status}} {{.State.StartedAt}} {{.RestartCount}} {{.HostConfig.RestartPolicy}}'
  iptables -t nat -S DOCKER | grep 'dport 7002'
}

# A floating address, as keepalived adds it

start_floating_address() { ip address add "$floating/32" dev eth0 label eth0:float; }
stop_floating_address() { ip address del "$floating/32" dev eth0; }
show_floating_address() { ip -4 -o address show label eth0:float; }

"$@"
