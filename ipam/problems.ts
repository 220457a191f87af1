/**
 * The kinds of problems of the allocator. No advice here has a command, because only an operator
 * can know that a host is gone, or which workload or host should give up its addresses.
 */
import { orDeleteNode, orWipeNode } from '../lib/core/pod-advice.ts';
import { defineFault, defineWarning } from '../lib/core/problem.ts';

export const ALLOCATION_DELAYED = defineFault('allocation-delayed', {
  meaning: 'Allocation is waiting for other hosts, which normally resolves automatically.',
  advice: "if this persists, resolve the other problems that 'weave status' lists",
});

export const ALLOCATION_UNSAVED = defineFault('allocation-unsaved', {
  meaning: 'Address data cannot be written to disk, so no address is allocated.',
  advice: "free disk space, or repair the disk that holds the router's state",
});

export const NO_OWNERS = defineFault('no-owners', {
  meaning: 'This host does not know yet how the allocation range is divided among the hosts.',
  advice:
    'start the missing hosts, or if the network has fewer hosts than expected, launch with --ipalloc-init consensus=NUMBER',
  adviceOnNode: () => 'start the missing nodes, or delete those that will not return',
});

export const CUT_OFF = defineFault('cut-off', {
  meaning: 'This host cannot reach most of the hosts that own addresses.',
  advice:
    "if those hosts are running, check the link with 'ip -br link', the route with 'ip route', and the firewall with 'weave doctor'",
});

export const OWNER_GONE = defineFault('owner-gone', {
  meaning: 'A host that owns addresses has been unreachable for a long time.',
  advice: "if the host is permanently gone, run 'weave rmpeer HOST' on an admin",
  adviceOnNode: orDeleteNode,
});

const SPACE_ADVICE = 'detach unused workloads, or attach the new ones to another subnet';

export const NONE_FREE = defineFault('none-free', {
  meaning: 'No address can be allocated in a subnet.',
  advice: SPACE_ADVICE,
  adviceOnNode: () => 'delete unused pods',
});

export const FEW_FREE = defineWarning('few-free', {
  meaning: 'Most free addresses of a subnet belong to unreachable hosts.',
  advice: SPACE_ADVICE,
  adviceOnNode: () => 'delete unused pods',
});

export const RING_FULL = defineFault('ring-full', {
  meaning:
    'The allocation range cannot be split further, so hosts cannot obtain addresses from each other.',
  advice:
    "each host can still allocate from its own ranges; if that is not enough, run 'weave reset --force' on all hosts, create the network and its access rules again, and reattach the workloads",
  adviceOnNode: () => 'if allocation fails, uninstall and reinstall Weave Net',
});

export const RANGES_DIFFER = defineFault('ranges-differ', {
  meaning: 'This host and a peer disagree about the allocation range, or about who owns a part.',
  advice:
    "if this persists, choose which of the two hosts gives up its addresses, run 'weave reset' there, and join it again",
  adviceOnNode: orWipeNode,
});

export const ADDRESS_CONFLICT = defineFault('address-conflict', {
  meaning: 'An address is used twice, or by a device to which Weave Net did not assign it.',
  advice: 'detach one of the two workloads and reattach it to give it a new address',
  adviceOnNode: () => 'recreate the pod with that address',
});
