# The gateways of homes and clouds, as shell functions. sites.ts and ../../chaos/lab.sh both use them.
#
# A gateway is a network namespace. Its interface `wan` is on the backbone, a /24 whose address .254
# is the default route, and its hosts are on the bridge `lan`. It forgets a UDP flow after 30 seconds,
# and sends no ICMP errors. IPv6 is not translated, but passes the same stateful firewall.
#
#   KIND     IPv4 mapping                   admits from outside      TCP segments of unknown flows
#   lenient  one port for all destinations  replies                  leave, and so draw a reset
#   strict   the same                       replies                  are dropped
#   open     the same                       UDP 6783, to host .2     leave
#   server   the same                       replies; see below       leave
#   random   a port for each destination    replies                  leave
#   cgnat    a port for each destination    replies                  are dropped
#   cloud    an address for each host       port 6783, and PORT...   leave
#
# A `server` also accepts packets to itself. An unsolicited datagram then creates a conntrack entry,
# which forces later outbound traffic onto another port. Only a cloud has hairpin NAT.

# Configures a namespace that already has `wan`: GATEWAY KIND LAN_ADDRESS [PORT...]
create_gateway() {
  local input='iifname wan drop' forward= arriving= leaving= is_loose=1 port
  case $2 in strict | cgnat) forward='ct state invalid drop' is_loose=0 ;; esac
  case $2 in
    open) arriving="iifname wan udp dport 6783 dnat to ${3%.*}.2" ;;
    server) input= ;;
    random | cgnat) leaving='oifname wan meta l4proto { tcp, udp } masquerade to :20000-60000 fully-random' ;;
    cloud)
      for port in 6783 "${@:4}"; do forward+="meta l4proto { tcp, udp } th dport $port accept; "; done
      forward+='iifname wan ct state new drop'
      ;;
  esac
  ip -n "$1" -batch - <<<"link add lan up address 02:00:00:00:ff:01 type bridge mcast_snooping 0
    address add $3/24 dev lan
    link set wan up"
  ip netns exec "$1" nft -f - <<<"table inet firewall {
    set ipv6_prefix { type ipv6_addr; flags interval; }
    set private_destinations { type ipv4_addr; flags dynamic; }
    chain line { type filter hook forward priority -10; }
    chain input {
      type filter hook input priority 0
      icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
      $input
    }
    chain output {
      type filter hook output priority 0
      icmp type { destination-unreachable, redirect } drop
      icmpv6 type { destination-unreachable, packet-too-big } drop
    }
    chain forward {
      type filter hook forward priority -20
      oifname wan ip daddr { 10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16 } add @private_destinations { ip daddr } drop
      oifname wan ip6 saddr != @ipv6_prefix drop
      $forward
      ct status dnat accept
      iifname wan ct state { new, invalid } drop
    }
  }
  table ip site {
    chain arriving {
      type nat hook prerouting priority -100
      $arriving
    }
    chain leaving {
      type nat hook postrouting priority 100
      $leaving
      oifname wan masquerade
    }
  }"
  # Without br_netfilter, the last keys are absent, and the LAN's own traffic is not filtered anyway.
  ip netns exec "$1" sysctl -qew net.ipv4.ip_forward=1 net.netfilter.nf_conntrack_tcp_loose=$is_loose \
    net.netfilter.nf_conntrack_udp_timeout{,_stream}=30 net.bridge.bridge-nf-call-ip{,6}tables=0
}

# Sets or replaces the public address of a home, or of one cloud host: GATEWAY ADDRESS [HOST_ADDRESS]
set_public_address() {
  local label=wan${3:+:${3##*.}} old
  old=$(ip -n "$1" -4 -o address show label "$label" | awk '{ print $4 }')
  [ "$old" != "$2/32" ] || return 0
  ip -n "$1" -batch - <<<"address add $2/32 dev wan label $label
    route replace ${2%.*}.0/24 dev wan
    route replace default via ${2%.*}.254
    ${old:+address del $old dev wan}"
  [ -z "$3" ] || ip netns exec "$1" nft -f - <<<"add table ip host${3##*.}; delete table ip host${3##*.}
    table ip host${3##*.} {
      chain arriving { type nat hook prerouting priority -110; ip daddr $2 dnat to $3; }
      chain leaving {
        type nat hook postrouting priority 90
        ip saddr $3 ct original ip daddr != ${3%.*}.0/24 snat to $2
      }
    }"
  [ -n "$old" ] || return 0
  # conntrack exits with 1 if no flow matches.
  ip netns exec "$1" conntrack -D --orig-dst "${old%/*}" &>/dev/null || [ $? = 1 ]
  ip netns exec "$1" conntrack -D --reply-dst "${old%/*}" &>/dev/null || [ $? = 1 ]
}

# Routes 2001:db8:SITE:SUBNET::/64 to the LAN, instead of any earlier prefix: GATEWAY SITE(1-9) SUBNET
set_ipv6_prefix() {
  local prefix=2001:db8:$2:$3::/64 site
  ip netns exec "$1" sysctl -qw net.ipv6.conf.all.forwarding=1
  ip netns exec "$1" nft "flush set inet firewall ipv6_prefix; add element inet firewall ipv6_prefix { $prefix }"
  {
    echo "address replace fe80::$2/64 dev wan nodad
      address replace fe80::1/64 dev lan nodad
      route flush root 2001:db8:$2::/48
      route add $prefix dev lan"
    for site in {1..9}; do
      [ "$site" = "$2" ] || echo "route replace 2001:db8:$site::/48 via fe80::$site dev wan"
    done
  } | ip -6 -n "$1" -batch -
}

# Each of these events takes a GATEWAY. The hosts get no signal of them.
flush_nat() { ip netns exec "$1" conntrack -F 2>/dev/null; }
cut_line() { ip netns exec "$1" nft 'add rule inet firewall line iifname . oifname != { lan . lan } drop'; }
restore_line() { ip netns exec "$1" nft flush chain inet firewall line; }

# Prints the private addresses to which a gateway's hosts have sent packets over the line: GATEWAY
list_private_destinations() {
  local listing
  listing=$(ip netns exec "$1" nft list set inet firewall private_destinations) || return
  grep -oE '([0-9]+\.){3}[0-9]+' <<<"$listing" || true
}

# The remaining functions configure a host's eth0. ENTER... runs its arguments on that host.

# A cloud host has a /32, as on Google Cloud and Hetzner: KIND ADDRESS LAN_ADDRESS ENTER...
use_ipv4_address() {
  local length=24
  [ "$1" != cloud ] || length=32
  "${@:4}" ip -batch - <<<"link set eth0 up
    address add $2/$length dev eth0
    route add default via $3 dev eth0 onlink"
}

# Adds an address and deprecates the earlier ones, as SLAAC does: ADDRESS ENTER...
use_ipv6_address() {
  local deprecate
  deprecate=$("${@:2}" ip -6 -o address show eth0 scope global |
    awk '{ print "address change", $4, "dev eth0 preferred_lft 0" }')
  "${@:2}" ip -6 -batch - <<<"address add $1/64 dev eth0 nodad
    route replace default via fe80::1 dev eth0
    $deprecate"
}
