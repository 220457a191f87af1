# The machines and networks of the chaos test, as shell functions. Every step of a test is a line of
# shell, so a failure can be reproduced by pasting its steps into `npm run chaos -- --shell`.
#
#   internet (198.51.100.80, DNS on .53)      outsider (192.0.2.20N routes through hostN)
#       └───────────────┬─────────────────────────┘
#      ┌────────┬── underlay 192.0.2.0/24 ──┬────────┐
#    host1    host2                      (gateway)  ...
#      │        │ │                       host3 host4 ...
#      └─ lan1 ─┘ └───────── lan2 ──────────┘        printerN is 192.168.N.9 on lanN
#
# LAB is an empty directory, CHECKOUT a built clone, and NODE the Node.js binary.

. "${BASH_SOURCE%/*}/../support/lab/sites.sh"
. "${BASH_SOURCE%/*}/neighbours.sh"

# Runs a command as root on a host.
on() {
  local host=$1; shift
  nsenter --target "$(<"$LAB/$host/pid")" --mount --uts --net --pid bash --norc -c "$*"
}

# Runs a command on a host with a terminal as its output.
on_terminal() {
  local host=$1; shift
  on "$host" "script --quiet --return --command '$*' /dev/null"
}

# Creates a machine without a router: NAME BRIDGE ADDRESS/PREFIX
add_machine() {
  ip netns add "$1"
  ip link add "$1" up master "$2" type veth peer name eth0 netns "$1"
  ip -n "$1" -batch - <<<"link set lo up
    link set eth0 up
    address add $3 dev eth0"
}

create_lab() {
  mount -t tmpfs lab "$LAB"
  mount -t tmpfs -o mode=755 run /run
  mkdir "$LAB/bin"
  printf '#!/bin/sh\nexec %s %s/dist/cli/weave.js "$@"\n' "$NODE" "$CHECKOUT" >"$LAB/bin/weave"
  printf '#!/bin/sh\nexec %s %s/dist/router/main.js "$@"\n' "$NODE" "$CHECKOUT" >"$LAB/bin/weaver"
  chmod +x "$LAB"/bin/*
  for bridge in underlay lan1 lan2; do ip link add $bridge up type bridge; done
  nft -f - <<<'table bridge faults {
    set cut { type ifname . ifname; }
    set no_udp { type ifname; }
    chain forward {
      type filter hook forward priority 0
      iifname . oifname @cut drop
      oifname . iifname @cut drop
      ip frag-off & 0x1fff != 0 accept
      # The LANs of the printers span sites, so routers must not use them as an underlay.
      ip daddr 192.168.0.0/16 meta l4proto { tcp, udp } th dport 6783-6784 drop
      udp dport { 53, 81, 8000-8999 } accept
      udp sport { 53, 81, 8000-8999 } accept
      # The VPNs of neighbours.sh.
      ip saddr { 192.0.2.250, 198.51.100.250 } accept
      ip daddr { 192.0.2.250, 198.51.100.250 } accept
      meta l4proto udp iifname @no_udp drop
      meta l4proto udp oifname @no_udp drop
    }
  }'
  add_machine internet underlay 192.0.2.254/24
  ip -n internet address add 198.51.100.80/32 dev lo
  ip -n internet address add 198.51.100.53/32 dev lo
  mkdir "$LAB/names"
  echo 198.51.100.80 www.example.com >"$LAB/names/www"
  ip netns exec internet dnsmasq --conf-file=/dev/null --user=root --no-resolv --no-hosts \
    --addn-hosts="$LAB/names" --local=/#/ --listen-address=198.51.100.53 --bind-interfaces \
    --pid-file="$LAB/dns.pid"
  add_machine outsider underlay 192.0.2.200/24
  # A host without a router redirects the outsider to the Internet, which would last five minutes.
  ip netns exec outsider sysctl -qw net.ipv4.conf.{all,eth0}.accept_redirects=0
  for n in 1 2; do add_machine printer$n lan$n 192.168.$n.9/24; done
}

# Creates the gateway siteN, where N is the number of its first host: SITE KIND (see sites.sh)
add_site() {
  local n=${1#site}
  mkdir "$LAB/$1"
  echo "$2" >"$LAB/$1/kind"
  ip netns add "$1"
  ip link add "host$n" up master underlay type veth peer name wan netns "$1"
  create_gateway "$1" "$2" "172.20.$n.254"
}

# Gives a site its first or next IPv6 prefix, and its running hosts an address in it: SITE [HOST...]
next_ipv6_prefix() {
  local subnet=1 host
  [ ! -e "$LAB/$1/subnet" ] || subnet=$(($(<"$LAB/$1/subnet") + 1))
  echo $subnet >"$LAB/$1/subnet"
  set_ipv6_prefix "$1" "${1#site}" $subnet
  for host in "${@:2}"; do configure_ipv6 "$1" "$host"; done
}

configure_ipv6() { use_ipv6_address "2001:db8:${1#site}:$(<"$LAB/$1/subnet")::${2#host}" on "$2"; }

# Installs a host, which stays powered off: HOST MTU public|SITE [LAN...]
add_host() {
  local host=$1 n=${1#host} disk=$LAB/$1
  mkdir -p "$disk"/{etc,work,log,state}
  echo "$2" >"$disk/mtu"
  echo "${@:4}" >"$disk/lans"
  echo "192.0.2.$n" >"$disk/address"
  mount -t tmpfs -o size=4m,mode=700 state "$disk/state"
  md5sum <<<"$host" | cut -c1-32 >"$disk/etc/machine-id"
  echo 127.0.0.1 localhost >"$disk/etc/hosts"
  echo nameserver 198.51.100.53 >"$disk/etc/resolv.conf"
  : >"$disk/etc/rc.local"
  # The packages create this empty file.
  install -D -m 600 /dev/null "$disk/etc/weave/password"
  if [ "$3" != public ]; then
    echo "$3" >"$disk/site"
    is_cloud "$3" || n=${3#site}
    set_address "$host" "192.0.2.$n"
  else
    ip -n outsider address add "192.0.2.20$n/24" dev eth0
    ip -n outsider rule add from "192.0.2.20$n" table "$n"
  fi
}

is_cloud() { [ "$(<"$LAB/$1/kind")" = cloud ]; }

# Adds a command to the boot script of a host.
at_boot() { echo "$2" >>"$LAB/$1/etc/rc.local"; }

# Gives a host, or its whole home, a public address, and updates HOST.example.com.
set_address() {
  local host=$1 n=${1#host} site private=
  echo "$2" >"$LAB/$host/address"
  echo "$2 $host.example.com" >"$LAB/names/$host"
  kill -HUP "$(<"$LAB/dns.pid")"
  if [ -e "$LAB/$host/site" ]; then
    site=$(<"$LAB/$host/site")
    ! is_cloud "$site" || private=172.20.${site#site}.$n
    set_public_address "$site" "$2" "$private"
  else
    on "$host" "ip -4 address flush label eth0; ip address add $2/24 dev eth0
      ip route replace default via 192.0.2.254"
    ip -n outsider route replace default via "$2" table "$n"
    route_to_provider "$host"
  fi
}

# Boots a host with new namespaces. Only /etc, /var/log and /var/lib/weave survive from before.
power_on() {
  local host=$1 n=${1#host} disk=$LAB/$1 pid mtu lan site
  mtu=$(<"$disk/mtu")
  rm -f "$disk/pid"
  cat /proc/sys/kernel/random/uuid >"$disk/boot-id"
  setsid unshare --net --mount --uts --pid --fork sh -ec '
    read -r pid _ </proc/self/stat
    mount -t proc proc /proc
    mount -t sysfs sysfs /sys
    mount --bind "$1/boot-id" /proc/sys/kernel/random/boot_id
    mount -t overlay etc -o "lowerdir=/etc,upperdir=$1/etc,workdir=$1/work" /etc
    # Hide the configuration of a router that is installed on the real machine.
    mount --bind "$1/etc/weave" /etc/weave
    mount -t tmpfs -o mode=755 run /run
    mount --bind "$1/log" /var/log
    mount --bind "$1/state" /var/lib/weave
    hostname "$2"
    ip link set lo up
    echo $pid >"$1/pid"
    while :; do sleep 3600; done' sh "$disk" "$host" </dev/null >"$disk/log/boot" 2>&1 &
  until [ -s "$disk/pid" ]; do kill -0 $! || { cat "$disk/log/boot"; return 1; }; sleep 0.02; done
  pid=$(<"$disk/pid")
  local nic="mtu $mtu type veth peer name eth0 mtu $mtu address 02:00:00:00:00:0$n netns $pid"
  if [ -e "$disk/site" ]; then
    site=$(<"$disk/site")
    ip -n "$site" link add "$host" up master lan $nic
    use_ipv4_address "$(<"$LAB/$site/kind")" "172.20.${site#site}".{$n,254} on "$host"
    [ ! -e "$LAB/$site/subnet" ] || configure_ipv6 "$site" "$host"
  else
    ip link add "$host" up master underlay $nic
    on "$host" ip link set eth0 up
    set_address "$host" "$(<"$disk/address")"
  fi
  for lan in $(<"$disk/lans"); do
    ip link add "$host-$lan" up master "$lan" type veth \
      peer name "$lan" address "02:00:00:00:0${lan#lan}:0$n" netns "$pid"
    on "$host" "ip address add 192.168.${lan#lan}.$n/24 dev $lan; ip link set $lan up"
  done
  on "$host" sh -e /etc/rc.local
  boot_neighbours "$host"
  # This stands in for weave-exit-block.service.
  local file
  for file in weaveboot-rules weaveuses-exit-node; do
    [ ! -s "$disk/state/$file" ] || on "$host" nft -f "/var/lib/weave/$file"
  done
}

# Cuts the power. The links go first, so that no other host sees a connection close.
power_off() {
  local host=$1 pid
  pid=$(<"$LAB/$host/pid")
  on "$host" 'for link in $(ls /sys/class/net | grep -E "^(eth|lan|tap)"); do ip link del $link; done'
  kill -KILL "$pid"
  while [ -e "/proc/$pid/ns/net" ]; do sleep 0.02; done
}

erase_disk() { rm -rf "$LAB/$1"/state/* "$LAB/$1"/etc/weave/*; install -m 600 /dev/null "$LAB/$1/etc/weave/password"; }

# Founds a network, and keeps the hand-over token that this prints as `founder`: HOST [OPTION...]
found_network() { on_terminal "$1" weave launch "${@:2}" </dev/null >"$LAB/founder.json" || ! cat "$LAB/founder.json"; }

# Issues a join token, and keeps it under a name: HOST NAME [OPTION...]
issue_token() { on "$1" weave --output json join-token "${@:3}" >"$LAB/$2.json"; }
token_of() { grep -o -m1 'weave-[A-Za-z0-9_-]*' "$LAB/$1.json" | head -1; }

# Prints the process ID that the router has on its host.
router_pid() { on "$1" "pgrep --oldest --full '^(\S*/)?(weaver|node \S*router/main\.js)'"; }

# Prints the IPv4 address of a workload: HOST WORKLOAD
address_of() { on "$1" ip -n "$2" -4 -o address show ethwe | sed -n 's/.* inet \([^ ]*\).*/\1/p;q'; }

# Prints the name of a workload's bridge port: HOST WORKLOAD
port_of() { on "$1" ip -o link | sed -n "s/^[0-9]*: \([^@]*\)@.* link-netns $2\b.*/\1/p"; }

delete_workload() { on "$1" "ip netns pids $2 | xargs -r kill -KILL; ip netns del $2"; }

# Starts a workload in a /24 subnet, and removes it and its gateway address: HOST FIRST_THREE_OCTETS
try_subnet() {
  local code=0
  on "$1" ip netns add guest
  on "$1" "timeout 30 weave attach net:$2.0/24 guest && ip -n guest address | grep -F 'inet $2.' &&
    weave detach net:$2.0/24 guest && weave hide net:$2.0/24" || code=$?
  delete_workload "$1" guest
  return $code
}

# Starts a VM, which is a namespace with a DHCP client: HOST VM HOSTNAME MAC dhcp-mtu|ignore-mtu
start_vm() {
  local host=$1 vm=$2
  stop_vm "$vm"
  ip netns add "$vm"
  ip -n "$vm" link add eth0 address "$4" type veth peer name "tap-$vm" netns "$(<"$LAB/$host/pid")"
  ip -n "$vm" link set lo up
  ip -n "$vm" link set eth0 up
  on "$host" "ip link set tap-$vm mtu \$(cat /sys/class/net/weave/mtu) master weave up"
  # Like a TAP device, the port accepts frames of any size from the guest.
  [ "$5" = dhcp-mtu ] || on "$host" "ip link set tap-$vm mtu 1500"
  cat >"$LAB/$vm.sh" <<EOF
#!/bin/sh
[ -n "\$ip" ] || exit 0
ip -4 -o address show eth0 | grep -qF " \$ip/" || ip -4 address flush eth0
ip address replace \$ip/\$subnet dev eth0
[ $5 = ignore-mtu ] || ip link set eth0 mtu \$mtu
if [ -n "\$router" ]; then ip route replace default via \$router; else ip route flush 0/0; fi
echo nameserver \$dns >$LAB/$vm.resolv.conf
EOF
  chmod +x "$LAB/$vm.sh"
  setsid ip netns exec "$vm" busybox udhcpc -f -T 1 -A 1 -O mtu -i eth0 -x "hostname:$3" \
    -s "$LAB/$vm.sh" </dev/null >"$LAB/$vm.log" 2>&1 &
}

stop_vm() {
  [ -e "/run/netns/$1" ] || return 0
  ip netns pids "$1" | xargs -r kill -KILL
  ip -n "$1" link del eth0 2>/dev/null || true
  ip netns del "$1"
  rm -f "$LAB/$1.resolv.conf"
}

# Makes the guests renew their leases, as they do eventually.
renew_leases() { pkill -USR1 --full '^busybox udhcpc' || true; }
renew_leases_if_advised() {
  [ -z "$(on "$1" ls /sys/class/net | grep ^tap-)" ] ||
    [[ $(on "$1" weave status --output=json) != *vm-lease-outdated* ]] || renew_leases
}

is_internet_blocked() { ! on "$1" 'echo >/dev/udp/198.51.100.80/9'; }

cut_link() { nft add element bridge faults cut "{ $1 . $2 }"; }
restore_links() { nft flush set bridge faults cut; }
block_udp() { nft add element bridge faults no_udp "{ $1 }"; }
unblock_udp() { nft delete element bridge faults no_udp "{ $1 }"; }

PATH=$LAB/bin:$PATH
