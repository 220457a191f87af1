/**
 * Descriptions of the drop reasons for the dashboard, keyed by the names in fastdp/drop-reason.ts.
 */

type DropText = readonly [text: string, isNormal: boolean];

export const DROP_REASON_DESCRIPTIONS: Readonly<Record<string, DropText>> = {
  'frame-too-short': ['frames without a complete Ethernet header', false],
  'frame-too-long': ['frames longer than 65,535 bytes', false],
  'spanning-tree': ['spanning-tree frames, which are never forwarded', true],
  'local-destination': ['frames already delivered locally by the bridge', true],
  'mac-reflected': [
    'frames from remote workloads that the local bridge reflected back to the router',
    true,
  ],
  'no-route': ['no route to host', false],
  'no-connection': ['frames for a host whose connection was not established', false],
  'no-address': ['frames for a host whose underlay address was not yet known', false],
  'too-big-broadcast': ['broadcasts larger than the path MTU', false],
  'too-big-answered': [
    'packets that exceeded the path MTU (the sender was notified by ICMP)',
    true,
  ],
  'too-big-silent': ['packets that exceeded the path MTU (the sender was not notified)', false],
  'exceeds-datagram': ['frames too long for a UDP datagram', false],
  'not-fragmentable': ['packets that could not be fragmented because of an invalid length', false],
  'returns-to-sender': [
    'frames that would have been relayed back to the peer that sent them',
    true,
  ],
  'source-is-self': [
    'frames that originated on this host and looped back through another host',
    true,
  ],
  'unknown-peer': ['frames from hosts that are not in the mesh', false],
  'unknown-sender': [
    'datagrams from a router that is not connected, for example after a restart',
    true,
  ],
  'datagram-too-short': ['datagrams too short to contain a Weave Net header', false],
  forged: ['datagrams that failed authentication (modified in transit, or wrong key)', false],
  replayed: ['duplicate datagrams', false],
  'record-truncated': ['truncated datagrams', false],
  'trailing-bytes': ['datagrams with unexpected trailing bytes', false],
  'special-misdirected': ['control frames addressed to another router', false],
  'heartbeat-mismatch': ['heartbeats from a previous connection', true],
  'foreign-source': ["unencrypted frames from an address other than the neighbour's", false],
  'tap-refused': ['frames rejected by the TAP device; check that the bridge is up', false],
  'test-flood': ['path probes that exceeded the rate limit', false],
  'send-too-big': ['oversized datagrams sent during path MTU discovery', true],
  'send-refused': ['datagrams to a host where no router was listening', false],
  'send-unreachable': ['datagrams to a host that is unreachable on the underlay', false],
  'send-no-buffers': ['datagrams dropped because the send buffers were full', false],
  'send-forbidden': ['datagrams dropped by the local firewall', false],
  'send-failed': ['datagrams that could not be sent', false],
  'epoch-unknown': ['datagrams encrypted with a key that has expired or is not valid yet', false],
  'segments-too-small': ['GSO frames with an abnormally small segment size', false],
  'segment-flood': ['GSO frames with small segments that exceeded the rate limit', false],
  'unknown-flood': ['unknown unicast frames that exceeded the rate limit', false],
  'no-pair-key': [
    'frames dropped because the key exchange with an indirectly connected host timed out',
    false,
  ],
  'not-for-lane': [
    'broadcast or relayed frames that arrived on a UDP port that accepts only direct unicast traffic',
    false,
  ],
  unsealed: [
    'relayed frames without end-to-end encryption, which their source was asked to resend',
    true,
  ],
  'queue-delay': [
    'frames dropped to slow down a flow that sent faster than the router could forward',
    true,
  ],
  'queue-full': ['frames dropped because the router was overloaded and its queue was full', false],
  'closed-to-workers': ['connections from workers, to which this admin is closed', true],
  'not-granted': ['frames from or to an address that a worker has no grant for', false],
  looping: ['looped frames that were already received on another link', true],
};

/** Describes the frames dropped at a bridge port, for each reason. `sender` names their source. */
export const PORT_DROP_DESCRIPTIONS = {
  'unknown-source': (sender: string) => `frames from ${sender} with a spoofed source address`,
  'rate-limit': (sender: string) =>
    `frames from ${sender} that exceeded the rate limit for broadcasts or new addresses`,
  'multicast-limit': (sender: string) =>
    `frames from ${sender} that exceeded the multicast rate limit`,
  closed: (sender: string) =>
    `frames from ${sender} that were sent before its network policies were applied`,
  'ipv6-router': (sender: string) =>
    `frames from ${sender} that would reconfigure IPv6 on other workloads (see --allow-ipv6-routers)`,
} as const;
