/** The kinds of problems with this host's bridge, firewall, routes and kernel. */
import { defineWarning } from '../lib/core/problem.ts';

export const BRIDGE_MISCONFIGURED = defineWarning('bridge-misconfigured', {
  meaning:
    'Another program has set a port down, changed its hairpin mode or flooding, or lowered the MTU of the bridge. The router does not undo that.',
  advice: "if the change was not intended, find it with 'ip -d link' and undo it",
});

export const FIREWALL_LOCKED = defineWarning('firewall-locked', {
  meaning: 'Another firewall drops workload traffic, and the router cannot change its rules.',
  advice: "run 'weave doctor' to see which traffic is dropped, and allow it in that firewall",
});

export const HOST_PORTS_LOST = defineWarning('host-ports-lost', {
  meaning: "A firewall reload has removed Docker's rules, or those for the host ports of pods.",
  advice: 'restart Docker, or recreate the pods',
});

export const KERNEL_TABLE_FULL = defineWarning('kernel-table-full', {
  meaning: "The kernel's neighbour or conntrack table was full in the last five minutes.",
  advice: 'raise the sysctl that limits the size of the table',
});

export const OFFLOADS_UNCHECKED = defineWarning('offloads-unchecked', {
  meaning:
    'This host has pods or access rules, but the router cannot attach the eBPF program that stops workloads from changing their packets after the firewall has checked them.',
  advice:
    "start untrusted containers with --cap-drop NET_RAW and without NET_ADMIN; the warning stays until the router runs as root on Linux 5.8 or later with CONFIG_DEBUG_INFO_BTF, which Debian's kernels have and Raspberry Pi OS's lack",
});

export const OVERLAY_SHADOWED = defineWarning('overlay-shadowed', {
  meaning:
    'Another route or routing rule covers part of the overlay network, so this host cannot reach either the workloads or the other machines in it.',
  advice:
    "find the route with 'ip route show table all'; narrow it, or use another range for the overlay",
});
