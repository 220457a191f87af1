/** The kinds of problems of virtual machines and DHCP. */
import { defineFault, defineWarning } from '../../lib/core/problem.ts';

export const DHCP_UNAVAILABLE = defineFault('dhcp-unavailable', {
  meaning: 'VMs get no addresses, because the router cannot receive or answer DHCP requests.',
  advice: "the router keeps trying; if this persists, see the router's log",
});

export const OTHER_DHCP_SERVER = defineWarning('other-dhcp-server', {
  meaning: 'Another DHCP server answers VMs.',
  advice: "stop that server, or if it is meant to serve the VMs, set 'no-dhcp: true' on this host",
});

export const DUPLICATE_VM_MAC = defineFault('duplicate-vm-mac', {
  meaning: 'Two VMs have the same MAC address.',
  advice: 'change the MAC address of one of them',
});

export const VM_PORT_RESTRICTED = defineWarning('vm-port-restricted', {
  meaning: "A VM's bridge port is down or isolated, which may be intended.",
  advice: "unless this is intended, change the port with 'ip link set'",
});

export const VM_UNREACHABLE = defineFault('vm-unreachable', {
  meaning: "ARP, DHCP or large packets do not get through a VM's bridge port.",
  advice: "check the VM's network settings, and look for other filters with 'nft list ruleset'",
});

export const VM_WITHOUT_ADDRESS = defineWarning('vm-without-address', {
  meaning: 'A VM has no overlay address, or has more than can be reserved for it.',
  advice: 'check that the VM has booted, and that its interface is up and configured',
});

export const VM_LEASE_OUTDATED = defineWarning('vm-lease-outdated', {
  meaning: "A VM's DHCP lease lacks the default route or DNS server that its host now offers.",
  advice: 'renew the lease in the VM, or wait up to ten minutes until the VM does so',
});
