/**
 * The meaning of every problem code, by heading. `npm run docs` compares the keys with the code.
 */
export const PROBLEM_MEANINGS: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  'Router and installation': {
    'no-router': 'No router is running on this host. Run `weave launch`.',
    'port-taken': 'No router is running, and another program is using port 6783.',
    'no-tun': '`/dev/net/tun` is missing. Run `modprobe tun`.',
    'not-ready': 'The router cannot carry traffic yet. The message gives the reason.',
    'config-invalid':
      'The next start of the router will fail. Correct the settings, and test them with `weaver --check-config`.',
    'reload-failed': 'The settings could not be reloaded, so the previous ones remain in effect.',
    'restart-needed': 'A changed setting takes effect only after a restart of the router.',
    'setting-overridden':
      'The command line or an environment variable overrides a setting in `weave.yaml`.',
    'listener-failed':
      'An optional listener cannot be opened. Stop the conflicting program, or change the address.',
    'periodic-check-failed': "One of the router's periodic checks failed.",
    'save-failed': 'State cannot be written to disk, and would be lost on restart.',
    'state-damaged':
      'A state file was damaged or deleted, so the router started without its contents.',
    'legacy-database-newer':
      "Weave Net 2 has changed its database since this router's state was created, and those changes are unknown here.",
    'version-differs': 'The running version is not the installed one.',
    'package-overridden':
      'A systemd unit starts another copy of Weave Net instead of the installed package.',
    'not-at-boot': '`weave.service` is not enabled, so the router will not start at boot.',
    'outside-service': 'The router was started outside `weave.service`.',
  },
  Connections: {
    connecting: 'The connection to a host has not been established yet.',
    'connection-failed': 'A connection failed for a reason that has no code of its own.',
    'link-down': "This host's own underlay link is down. Check it with `ip -br link`.",
    'host-unreachable':
      'A host does not respond, or there is no route to it. Check that it is up, and check its firewall.',
    'router-stopped': 'No router is running on the other host. Run `weave launch` there.',
    'host-not-found': "A peer's hostname does not exist. If it is wrong, run `weave forget`.",
    'lookup-failed':
      "The lookup of a peer's hostname failed. Check the name servers in `/etc/resolv.conf`.",
    'not-weave':
      'The other host closed the connection: it is not a Weave router, or has a different password.',
    'other-program': 'Another program is using the Weave port on the other host.',
    'no-datagrams':
      'TCP connects, but no UDP datagrams get through. Open the UDP port on both hosts.',
    'over-tcp': 'Traffic uses TCP because UDP is blocked. Open the UDP port for more speed.',
    'addresses-first': 'Traffic is held until the check for address conflicts completes.',
    'no-common-cipher':
      'The two hosts have no cipher in common. Use the same `--cipher`, or omit it.',
    'version-mismatch': 'The two hosts have no protocol version in common.',
    'connected-to-self': "A peer's address is a local address of this host.",
    'underlay-overlap':
      "A peer's address is routed to the overlay network, so this host cannot connect to it.",
    'legacy-needs-admin': 'The peer runs Weave Net 2, so only admins can connect to it directly.',
    'legacy-over-ipv6': 'The peer runs Weave Net 2, which requires an IPv4 underlay.',
    'name-collision':
      'A Weave Net 2 peer has the same peer name as another host, probably because of a cloned disk.',
    lossy: 'A connection loses packets, or its UDP traffic appears to be throttled.',
    slow: 'A connection has a high round-trip time.',
    'link-avoided': 'Traffic is relayed because the direct link is poor.',
    'path-mtu':
      'Workloads send packets that are larger than the path MTU. Lower the MTU as advised.',
    'force-tcp-unmatched': '`--force-tcp` lists a name that no known host has.',
    'force-tcp-unsupported':
      'Traffic uses UDP despite `--force-tcp`, because one host runs Weave Net 2 or is limited to its protocol or cipher.',
    'force-tcp-relayed':
      'Traffic to a host in `--force-tcp` is relayed, and the relay may forward it over UDP.',
  },
  'Membership and passwords': {
    'not-a-member':
      'The network rejects this host, for example because it was removed or has expired. Join again with a new token.',
    'wrong-password': 'The peer has a different password.',
    'password-only-remote': 'The peer has a password, but this host has none.',
    'password-only-local': 'This host has a password, but the peer has none.',
    removed: 'A peer says that this host was removed from the network.',
    'new-password': 'A peer says that the password has changed and that this host is not a member.',
    'no-certificate': 'A peer says that this host has no certificate for the network.',
    'name-held': "A peer says that this host's peer name is registered to a different host key.",
    'missed-password': 'The peer uses an old password and is not a member.',
    'peer-uncertified': 'The peer has no certificate for this network. Run `weave doctor` there.',
    'peer-name-held':
      "The peer's name is registered to a different host key. Run `weave doctor` there.",
    'other-ca':
      'The peer uses a different network password. If you trust it, merge the two sides as advised.',
    'password-forked':
      'Two passwords are in use, for example because two admins changed it at the same time.',
    'password-exposed':
      'A host that was removed as a worker knows the password and can rejoin. Run `weave password rotate` on an admin.',
    'password-ignored': 'The configured password is not the current one, and is ignored.',
    'password-file-outdated':
      'The password file is out of date and cannot be updated. Make it writable.',
    'removal-missed':
      'The admin that last changed the password had missed a removal. Repeat `weave remove`.',
    'certificate-unsupported':
      'A host is refused because this version cannot enforce a restriction in its certificate. Upgrade this host.',
    'many-members':
      'The network is approaching its limit of members. Remove workers that no longer exist.',
    'expiry-paused':
      'This admin is not removing absent [ephemeral hosts](../guides/membership.md#add-hosts-that-come-and-go), because it may be the one that is cut off. Restore its connections, or run `weave remove` for hosts that are gone.',
    'host-cloned':
      "Another host has this host's peer name and key, so this host allocates no addresses.",
    'peer-name-taken':
      "Another member has this host's peer name, so this host allocates no addresses.",
    'peer-name-shared': 'Another host has the same peer name, so both lose connections.',
    'peer-name-changed':
      'This host switched to a new peer name and new addresses, probably because its disk was cloned or reinstalled.',
  },
  'Data path, bridge and firewall': {
    'data-plane-stalled': "The data plane is not responding. See the router's log.",
    'offload-failed': 'The data plane is running without one of its offloads.',
    'lanes-failed': 'Fewer lanes are running than configured, so throughput may be lower.',
    'flow-sampling-failed': 'Flows cannot be sampled on an interface.',
    'multicast-limit': 'A workload exceeds the multicast rate limit, so frames are dropped.',
    'multicast-copies':
      'Multicast frames are dropped while being flooded to hosts that receive all groups. See `weave status multicast`.',
    'bridge-down': 'The bridge is down or missing. The router repairs it automatically.',
    'bridge-port-detached': 'An interface cannot be reattached after the bridge was deleted.',
    'bridge-netfilter-off':
      'Bridged traffic does not pass through netfilter, which the feature in the message requires.',
    'hairpin-mode': "Hairpin mode is enabled on the router's bridge port, so frames will loop.",
    'forwarding-loop':
      'The same network is attached to the overlay twice. Detach one of the ports.',
    'duplicate-mac':
      'A MAC address appears on two hosts: two workloads use it, or another network connects the bridges.',
    'ipv6-mtu': 'This host has no IPv6 overlay address, because the bridge MTU is below 1280.',
    'kernel-table-full':
      "The kernel's neighbour or conntrack table is full. Raise the sysctl in the advice.",
    'sysctl-failed': 'The router could not set some sysctls.',
    'firewall-blocks':
      "This host's firewall blocks traffic that Weave Net uses. It is a warning if that may be intended.",
    'firewall-locked':
      'Another firewall drops workload traffic, and the router cannot change its rules.',
    'iptables-legacy-drops':
      'iptables-legacy rules drop workload traffic, and the router cannot change them.',
    'iptables-legacy-unreadable':
      'The iptables-legacy rules cannot be read, and may drop workload traffic.',
    'transit-rules-failed':
      'The rules that stop other hosts from routing through this host could not be installed.',
  },
  Addresses: {
    'allocation-delayed':
      'A request for an address is waiting for something that resolves automatically.',
    'no-owners':
      'The allocation range has not been divided yet, usually because too few hosts are running for a quorum.',
    'not-told':
      'This host is an observer, and has not yet received the range assignments. Connect it to a host that owns addresses.',
    'cut-off':
      'Allocation is held up because this host cannot reach other hosts. Check its link, route and firewall.',
    'owner-gone':
      'An unreachable host owns addresses. If it is permanently gone, run `weave rmpeer` on an admin.',
    'few-free': 'Few addresses can still be allocated in a subnet.',
    'none-free': 'No address can be allocated in a subnet.',
    'ring-full':
      'The allocation range cannot be split further, so hosts cannot obtain addresses from each other.',
    'range-disputed': 'Two hosts claim the same range, so it is excluded from allocation.',
    'ranges-differ': 'This host and a peer cannot synchronise their allocation state.',
    'range-ignored':
      'A changed allocation range is ignored, because workloads still use the previous one.',
    'ipv6-ranges-differ':
      'Hosts use different IPv6 ranges. Use the same `--ipalloc-range` and `--ipalloc-range6` everywhere.',
    'used-twice': 'Two workloads use the same address. Detach one, and attach it again.',
    'unmanaged-address':
      'A device uses an address that Weave Net did not assign, so the address is excluded from allocation.',
    renumbered: 'Local workloads got new addresses, because theirs conflicted with other hosts.',
    'arp-probes-failed':
      'ARP probes cannot be sent, so addresses are allocated without a check for conflicts.',
    'no-host-address':
      'This host was not given an overlay address automatically. The message gives the reason.',
    'exposure-withheld': 'An exposed address cannot be restored on this host.',
  },
  Names: {
    'names-silent': 'The DNS server did not answer a test query.',
    'dns-not-listening': 'The DNS server is not listening on any address.',
    'dns-listen-failed': 'The DNS server cannot listen on one of its addresses.',
    'dns-redirect-failed':
      'The kernel rejected the rule that redirects port 53, so workloads cannot resolve names.',
    'no-resolver':
      'There is no usable upstream resolver, so workloads cannot resolve external names.',
    'resolver-loop':
      'An upstream resolver forwards queries back to this DNS server, and is ignored.',
    'resolver-unreachable': 'An upstream resolver is not responding.',
    'name-hidden':
      "A workload's records are ignored because a host has the same name. Rename one of them.",
    'clock-skew':
      "This host's clock differs from a peer's, so names from other hosts may not resolve. Enable NTP.",
    'domains-differ':
      'Another host uses a different `--dns-domain`, so its names do not resolve here.',
    'domain-taken':
      "This host's name servers already serve the overlay's domain. Set an unused `dns-domain` on all hosts.",
    'etc-hosts-failed':
      '`/etc/hosts` cannot be written, so overlay host names do not resolve on this host.',
    'split-dns-failed':
      'systemd-resolved could not be configured, so workload names do not resolve on this host.',
  },
  'Workloads and Docker': {
    'workload-port-down': "A workload's bridge port is down, so the workload is cut off.",
    'workload-setup-failed': "A workload's gateway and DNS server could not be set.",
    'workload-settings-lost':
      "A workload's names or options are missing from the saved state, so access rules may block it. Attach it again, or restart it.",
    'no-gateway':
      'A workload has no default route or DNS server, because this host has no address in its subnet.',
    'reattach-failed': 'A restarted container could not be reattached. The router retries.',
    'docker-engine-unreachable':
      'The Docker engine is not answering, so the names and health of its containers are not tracked.',
    'docker-network-missing': 'The Docker network `weave` is not available.',
    'docker-reconnect-failed':
      'A container could not be reconnected with a new address. The router retries.',
    'docker-start-failed': 'A container that was waiting for the router failed to start.',
    'container-dns-failed': 'A container cannot resolve the names of containers on other hosts.',
    'container-not-set-up':
      "A container has no DNS names and cannot resolve short names. See the router's log, and restart it.",
    'container-label-ambiguous':
      'A label that would name a container may come from its image, so it is ignored and access rules may block the container.',
    'compose-service-split':
      'A Compose service with a volume runs on several hosts, so its name may resolve to containers with different data.',
    'legacy-router-restarts':
      'Docker will keep restarting the Weave Net 2 router. Remove its container.',
  },
  'Virtual machines': {
    'dhcp-no-address':
      'VMs get no addresses, because this host has no overlay address. Run `weave expose --closed`.',
    'dhcp-receive-failed': 'The router cannot receive DHCP requests.',
    'dhcp-request-lost': "A test DHCP request on a VM's port did not reach the router.",
    'other-dhcp-server': 'Another DHCP server answers VMs. Stop it, or set `no-dhcp` on this host.',
    'duplicate-vm-mac': 'Two VMs have the same MAC address. Change one of them.',
    'vm-address-limit': 'A port has too many addresses, or this host has too many VM interfaces.',
    'vm-without-address': 'A VM has neither received an address by DHCP nor used a static one.',
    'vm-unreachable': 'A VM does not answer ARP requests.',
    'vm-port-down': "A VM's bridge port is down.",
    'vm-port-isolated':
      "A VM's bridge port is isolated, so it cannot reach other isolated ports on this host.",
    'vm-port-mtu': "A VM's port has a smaller MTU than the bridge, so large packets are dropped.",
  },
  'Access rules': {
    'rules-not-enforced': 'A host does not fully enforce the access rules.',
    'rule-bypassed': 'A probe reached a target although no rule allows it.',
    'rule-unmatched': 'A rule protects nothing, because its target is missing or untrusted.',
    'rule-across-subnets': 'A rule allows nothing, because its source and target share no subnet.',
    'rule-unsigned':
      'A rule no longer has a valid admin signature. Restore it on an admin, or discard it.',
    'more-unsigned':
      'More rules or route approvals lack a valid signature than are listed. See the log.',
    'rule-name-taken':
      'An address has taken a name from another one, and does not get the access that rules grant to that name.',
    'rule-name-unpublished': 'Rules still apply to an address whose name is no longer published.',
    'rule-name-former-host': 'A host is still protected under its former name.',
    'rule-name-former-workload': 'A workload is still protected under its former name.',
    'rule-name-host-renamed':
      'A protected host was renamed, and the existing rules for its new name do not apply to it.',
    'rule-name-outranked':
      'The rules for a name do not apply to a target that other rules protect, because its own host did not give it that name.',
    'rule-name-vm-name-taken':
      'A VM is protected by the rules for the name that it asked for, but the name resolves to another machine.',
    'rule-name-vm-name-free':
      'A VM is protected by the rules for a name that it did not get, and that no longer resolves.',
    'rule-name-vm-renamed':
      'A VM asked for a new name, but keeps its old one because rules protect it.',
  },
  'Routes and exit nodes': {
    'route-not-advertised': 'This host cannot advertise a route that it was told to offer.',
    'route-unsigned':
      'The approval of a route no longer has a valid admin signature. Approve it again, or revoke it.',
    'route-needs-address':
      "A route is not used, because this host has no overlay address in the gateway's subnet.",
    'route-blocked': 'A network is blocked, because none of its gateways is available.',
    'route-blackholed':
      'A blackhole or unreachable route on this host blocks an advertised network.',
    'route-overruled':
      "The kernel does not send a network's traffic to its gateway. Look for a conflict in `ip rule`.",
    'route-unreachable': 'Pings along a route get no reply. Run `weave doctor` on the gateway.',
    'no-return-route':
      'A LAN answers the gateway but not this host, so it may lack a return route.',
    'lan-silent': 'No machine in a routed network answers its gateway.',
    'gateway-cut-off':
      'This gateway seems to be cut off from its LAN. Check its cable, switch port and VLAN.',
    'other-site':
      'Another gateway offers the same network, but is not used because it may lead to a different LAN.',
    'forwarding-off': 'IP forwarding is disabled, so workloads cannot use a route.',
    'workload-routes-failed': 'LAN routes could not be installed in a workload.',
    'overlay-shadowed':
      'Another route or routing rule diverts part of the overlay network, so this host cannot reach workloads in it.',
    'underlay-rules-failed':
      'Routing rules could not be installed, so a route over the overlay may disconnect this host from its peers.',
    'reply-rules-failed':
      'Routing rules could not be installed, so external clients in the overlay range may be unable to reach this host.',
    'exit-node-blocked':
      'Internet traffic is blocked, because the chosen exit node cannot be used.',
    'exit-node-overruled':
      'Internet traffic is blocked, because another routing rule takes precedence over the exit node.',
    'exit-node-dns-failed': 'A DNS query to the exit node failed.',
    'exit-rules-failed':
      'The rules for the exit node could not be installed, so traffic may bypass it.',
  },
  Kubernetes: {
    'cni-not-in-use': 'New pods will not use Weave Net. The message gives the reason.',
    'cni-not-loaded':
      'Pods cannot start, because the container runtime has not loaded the network configuration.',
    'cni-config-edited':
      'The CNI configuration has been edited, so Weave Net does not update it and some settings have no effect.',
    'cni-replay-failed': 'Spooled CNI requests could not be replayed. The router retries.',
    'port-security-off':
      'The kernel rejected the port security rules, so pods can spoof their source addresses.',
    'node-not-updated':
      "This node's Node object cannot be updated. If it was recreated, delete this Weave Net pod.",
    'node-replaced': "This machine's Node belongs to another machine. Shut one of them down.",
    'deleted-nodes-admitted': 'Deleted nodes still have access to the network.',
    'secret-missing':
      'The password Secret does not exist, so new nodes cannot join and deleted nodes keep their access.',
    'secret-outdated':
      'Neither this node nor the Secret has the current password, so new nodes cannot join.',
    'secret-update-failed':
      'The Secret lacks the current password and cannot be updated, so new nodes cannot join.',
    'secret-other-network': 'The Secret contains the password of another network.',
    'update-blocked': 'The update of this node is blocked. The message gives the reason.',
    'watch-failed':
      'A watch on the API server is failing, so policies, pods or names may be stale.',
    'multus-disabled':
      'Cilium has disabled the configuration of Multus. Install Cilium with `cni.exclusive=false`.',
    'runtime-not-found':
      'The container runtime was not found, so pods cannot be attached to the second network.',
    'second-network-failed': 'Pod interfaces or names on the second network could not be updated.',
  },
  'Network policies': {
    'policy-not-enforced': 'A network policy is not enforced as written. See `weave status npc`.',
    'policy-rules-failed':
      'The nftables rules failed to apply, so network policies are out of date.',
    'pods-isolated':
      'Pods have been isolated for more than a minute, waiting for their policies. See `weave status npc`.',
    'pod-addresses-unpublished':
      'This node has too many pods to publish their addresses, so other nodes recognise new pods later.',
    'conntrack-flush-failed':
      'Conntrack entries could not be flushed, so new pods may inherit old connections.',
    'drop-log-failed': 'Dropped connections cannot be logged.',
  },
};
