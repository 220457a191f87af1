/**
 * Names of what a router creates on its host. `weave reset --force` removes all of it without a
 * router. Source: docs/reference/host-network.md 3.
 */
export const DEFAULT_BRIDGE_NAME = 'weave';
/** Every interface with this prefix belongs to Weave Net, of this version or of the original. */
export const INTERFACE_PREFIX = 'vethwe';
/**
 * The router's nftables tables, families ip and ip6, on the host, and in each workload's namespace
 * the first.
 */
export const NFT_TABLE = 'weave';
/** Exists while the packet filter is being asked what it does with packets. Family ip. */
export const PROBE_TABLE = 'weave-probe';
/** That of network policies, families inet and bridge. */
export const NPC_NFT_TABLE = 'weave-npc';
/** What workloads may send, by port. Family bridge. */
export const PORT_TABLE = 'weave-ports';
/** Those of `weave allow`, while there are rules. Families inet and bridge. */
export const RULE_TABLE = 'weave-rules';

/** Marks the router's rules for routing: `proto 87` in `ip rule`. */
export const ROUTING_PROTOCOL = 87;
/** Its routing table, see host/linux/reply-routes.ts: "WN". */
export const ANSWER_TABLE = 0x574e;
/** Another one, see host/linux/underlay-routes.ts. */
export const UNDERLAY_TABLE = 0x574f;
/** That of `weave route`, see host/linux/lan-routes.ts. */
export const LAN_TABLE = 0x5750;

/** Where Docker finds the router as a plugin. */
export const PLUGIN_SOCKETS = {
  network: '/run/docker/plugins/weave.sock',
  mesh: '/run/docker/plugins/weavemesh.sock',
} as const;

/** Others of the same name start something else, like that of Weave Net 2. */
export const isOwnUnit = (text: string): boolean =>
  /^ExecStart=.*(\/weaver|\/router\/main\.js)\b/m.test(text);

/** Files of the stored state. Their paths start with `--db-prefix`. */
export const StateFile = {
  lock: 'lock',
  router: 'state.json',
  addresses: 'ipam.json',
  addressJournal: 'ipam.journal',
  joinTokens: 'join-tokens.json',
  /** The private key, 32 bytes: api/io/host-key-file.ts. */
  hostKey: 'host-key',
  /** Who belongs to the network, and its password: router/peers/members-store.ts. */
  members: 'members.json',
  /** Names, attachments, addresses of containers: workloads/registry/workload-store.ts. */
  workloads: 'workloads.json',
  /** Written by the container on a Kubernetes node. */
  cluster: 'cluster.json',
  /** Addresses of the bridge on a Kubernetes node. */
  bridge: 'bridge.json',
  /** A `FaultRecord`. */
  fault: 'fault.json',
} as const;

/** Beside them, with copies: router/process/rehearsal.ts. */
export const REHEARSAL_FOLDER = 'rehearsal';

export interface FaultRecord {
  /** Process id and start time. */
  readonly process: string;
  /** Why the router ended, if that process has ended. */
  readonly fault: string;
}

/** The original's database, on hosts and on Kubernetes nodes. Same prefix. */
export const ORIGINAL_DATABASES = ['data.db', '-netdata.db'] as const;
