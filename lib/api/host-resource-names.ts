/**
 * Names of the interfaces, tables and files that the router creates on its host. `weave reset
 * --force` uses them to clean up when no router is running.
 * This file has no imports, so that the CLI starts quickly.
 * Source: spec/weave-net-2/host-network.md 3, spec/weave-net-2/http-api.md 1.
 */

export const DEFAULT_HTTP_ADDRESS = '127.0.0.1:6784';
export const DEFAULT_STATUS_ADDRESS = '127.0.0.1:6782';
/** Root-only Unix socket of the control API. The CLI tries it before TCP. */
export const DEFAULT_SOCKET_PATH = '/run/weave/weave.sock';
/** Added to the control socket's path, this names the file with a closed admin's UDP flows. */
export const FLOW_FILE_SUFFIX = '.flows';
/**
 * A file next to the control socket, which exists if the Kubernetes node has been set up for pods
 * since it last booted.
 */
export const NODE_SET_UP_MARKER_FILE = 'configured';
/** Listen address for network policy metrics, the same as in Weave Net 2. */
export const DEFAULT_NPC_METRICS_ADDRESS = ':6781';

/**
 * Directory in which the CNI plugin queues DEL requests while the router is down. The router reads
 * them from the `cni` subdirectory of its state directory.
 */
export const DEFAULT_CNI_SPOOL_DIR = '/var/lib/weave/cni';

/** Root-only file in which `npm start` and `weave join` store the network password. */
export const DEFAULT_PASSWORD_PATH = '/etc/weave/password';
/** Holds the files by which the overrides of `weave compose` recognise this host. */
export const COMPOSE_MARKER_DIR = '/etc/weave/compose';
export const DEFAULT_CONFIG_PATH = '/etc/weave/weave.yaml';
/** Path prefix of the router's state files. See `StateFileName` in host-resource-names.ts. */
export const DEFAULT_DB_PREFIX = '/var/lib/weave/weave';
/** The router's log file when `weave launch` starts it without systemd. */
export const DEFAULT_LOG_PATH = '/var/log/weave.log';

export const DEFAULT_BRIDGE_NAME = 'weave';
/** Name prefix of the interfaces that belong to Weave Net, including Weave Net 2. */
export const WEAVE_INTERFACE_NAME_PREFIX = 'vethwe';
/**
 * The name prefix of the bridge ports that lead to other hosts (the TAP and VXLAN devices). All
 * other interfaces that start with the prefix above belong to workloads.
 */
export const OVERLAY_INTERFACE_NAME_PREFIX = `${WEAVE_INTERFACE_NAME_PREFIX}-`;
/**
 * Name of the router's main nftables table. It exists in the inet, bridge and arp families on the host, and
 * in the ip family in each workload's namespace.
 */
export const NFT_TABLE = 'weave';
/** The nftables table of a host that uses an exit node (ip and ip6). */
export const EXIT_NFT_TABLE = 'weave-exit';
/** The nftables table that is loaded at boot (family inet). See host/boot/boot-rules.ts. */
export const BOOT_NFT_TABLE = 'weave-boot';
/** The nftables table of a host that is an end of a publication (family ip). */
export const PUBLICATION_NFT_TABLE = 'weave-publish';
/** Temporary nftables table that exists while the firewall or the rule targets are being probed. */
export const FIREWALL_PROBE_NFT_TABLE = 'weave-probe';
/** The nftables table for Kubernetes network policies (families inet and bridge). */
export const NPC_NFT_TABLE = 'weave-npc';
/** The nftables table that restricts what each bridge port may send (family bridge). */
export const BRIDGE_PORT_NFT_TABLE = 'weave-ports';
/** The NFLOG group through which the bridge port table passes DHCP requests to the router. */
export const DHCP_NFLOG_GROUP = 22350;
/** The NFLOG group through which that table reports VMs' packets that exceed the bridge's MTU. */
export const OVERSIZED_NFLOG_GROUP = 22351;
/**
 * The nftables table for `weave allow` (families inet and bridge). It exists only while there are
 * rules.
 */
export const ALLOW_RULES_NFT_TABLE = 'weave-rules';
/** The nftables table that closes Docker networks to each other (family bridge). */
export const DOCKER_NFT_TABLE = 'weave-docker';
/** The nftables tables that block traffic after a flush. See host/firewall/flush-guard.ts. */
export const GUARD_NFT_TABLE = 'weave-guard';
export const CANARY_NFT_TABLE = 'weave-canary';
/** The nftables table that binds containers to their addresses (families inet and bridge). */
export const DOCKER_PORT_NFT_TABLE = 'weave-docker-ports';

/**
 * Protocol number that tags the router's policy routing rules. `ip rule` shows it as `proto 87`.
 */
export const ROUTING_RULE_PROTOCOL_ID = 87;
/**
 * IDs of the routing tables for destinations in the overlay subnets. The first number is "WN" in
 * ASCII. See host/linux/overlay-routes.ts.
 */
export const REPLY_ROUTING_TABLE = 0x574e;
export const OVERLAY_ROUTING_TABLE = 0x5753;
/** ID of the routing table for underlay traffic. See host/linux/underlay-routes.ts. */
export const UNDERLAY_ROUTING_TABLE = 0x574f;
/** ID of the routing table for `weave route`. See host/linux/lan-routes.ts. */
export const LAN_ROUTING_TABLE = 0x5750;
/** ID of the routing table for local Docker containers. See host/linux/policy-routing.ts. */
export const CONTAINER_ROUTING_TABLE = 0x5754;
/**
 * IDs of the routing tables for `weave route use`. See features/gateway/exit-node/exit-routes.ts.
 */
export const EXIT_ROUTING_TABLE = 0x5751;
export const EXIT_DNS_ROUTING_TABLE = 0x5752;
/** IDs of the routing tables for the replies of published ports, one for each server. */
export const PUBLICATION_ROUTING_TABLES = [0x5755, 0x5756, 0x5757, 0x5758];
/** IDs of the routing tables for other Kubernetes nodes. See host/routes/node-route-manager.ts. */
export const NODE_ROUTING_TABLE = 0x5759;
export const NODE_DETOUR_ROUTING_TABLE = 0x575a;

/** Unix sockets on which Docker discovers the network plugins. */
export const DOCKER_PLUGIN_SOCKET_PATHS = {
  network: '/run/docker/plugins/weave.sock',
  mesh: '/run/docker/plugins/weavemesh.sock',
} as const;

/** Reports whether a systemd unit file starts this router rather than, for example, Weave Net 2. */
export const isWeaveRouterUnit = (unitFile: string): boolean =>
  /^ExecStart=.*(\/weaver|\/router\/main\.js)\b/m.test(unitFile);

/** Matches the paths that the unit's `ProtectHome` and `PrivateTmp` hide from the router. */
const HIDDEN = /^(?:--?[\w-]+=)?(?:unix:\/\/)?\/(?:home|root|run\/user|tmp|var\/tmp)\//;

/** Returns an error message if an option names a path that the systemd service cannot access. */
export function findOptionHiddenFromService(options: readonly string[]): string | null {
  const hidden = options.find((option) => HIDDEN.test(option));
  if (hidden === undefined) return null;
  return `${hidden} is not accessible to the systemd service, which cannot read /home, /root or /tmp; put the files in /etc/weave`;
}

/** Names of the router's state files. Each path is `--db-prefix` followed by the name. */
export const StateFileName = {
  lock: 'lock',
  router: 'state.json',
  /** An empty file that shows that `state.json` has existed, so that its deletion is noticed. */
  routerMarker: 'has-state',
  addresses: 'ipam.json',
  addressJournal: 'ipam.journal',
  joinTokens: 'join-tokens.json',
  /** The file that stores the host's 32-byte private key. See lib/api/join/io/host-key-file.ts. */
  hostKey: 'host-key',
  /**
   * The file that stores the network's keys and certificates, and on an admin also the password.
   * See features/membership/membership-store.ts.
   */
  members: 'members.json',
  /** The file that stores the result of `weave join` until the router has applied it. */
  pendingJoin: 'pending-join.json',
  /** The file that makes `weave join` safe to repeat. See lib/api/join/io/join-files.ts. */
  joinHistory: 'join-history.json',
  /**
   * The file that stores the DNS names, attachments and addresses of local workloads. See
   * workloads/registry/workload-store.ts.
   */
  workloads: 'workloads.json',
  workloadJournal: 'workloads.journal',
  /** A cache of other hosts' signed records. See router/peers/persist-records.ts. */
  records: 'records.json',
  /**
   * An nftables script that exists while this host uses an exit node. It blocks Internet traffic
   * at boot, and its presence keeps that traffic blocked if `state.json` is lost.
   */
  exitNodeMarker: 'uses-exit-node',
  /** An nftables script that closes the overlay and published ports at boot. See host/boot/. */
  bootRules: 'boot-rules',
  /** The file in which the Weave Net container on a Kubernetes node stores its cluster state. */
  cluster: 'cluster.json',
  /** The file that stores the bridge's IP addresses on a Kubernetes node. */
  bridge: 'bridge.json',
  /** The file that stores the pod range on a Kubernetes node. */
  podRange: 'pod-range.json',
  /** The file that records why the router last exited. It contains a `RouterExitRecord` as JSON. */
  exitReason: 'exit-reason.json',
} as const;

/**
 * The directory for the state files of a temporary test router. Such a router is started to check
 * new settings before the running router is replaced. See router/upgrade/dry-run.ts.
 */
export const DRY_RUN_DIRECTORY = 'dry-run';

export interface RouterExitRecord {
  /** The router's PID and start time. */
  readonly process: string;
  /**
   * The reason why the router exited. Ignore this field while the process identified by `process`
   * is still running.
   */
  readonly reason: string;
  /** Whether the router stopped itself because of a fault, as opposed to failing to start. */
  readonly isCrash?: boolean;
}

/**
 * Names of the Weave Net 2 database files on standalone hosts and on Kubernetes nodes. Each path is
 * `--db-prefix` followed by the name.
 */
export const LEGACY_DATABASE_FILES = ['data.db', '-netdata.db'] as const;

/**
 * The CNI configuration. The kubelet considers the network ready as soon as this file exists, so it
 * is written last. Source: CNI specification 1.0.0 section 1; spec/weave-net-2/kubernetes.md 2.
 */
export const CONFLIST_FILE = '10-weave.conflist';
/**
 * CNI config file written by Weave Net before 1.9. It would take precedence over the conflist,
 * because container runtimes use the first file in name order.
 */
export const LEGACY_CNI_CONFIG_FILE = '10-weave.conf';
export const CNI_PLUGIN_NAMES = ['weave-net', 'weave-ipam'] as const;
/**
 * The file name prefix of the CNI plugin script and of the Node binary that runs it. The names in
 * `CNI_PLUGIN_NAMES` are symlinks to the script. Weave Net 2 used the same prefix.
 */
export const CNI_PLUGIN_FILE_PREFIX = 'weave-plugin-';
/** File name prefix of the bundled CNI reference plugins, such as portmap. */
export const CNI_REFERENCE_PLUGIN_FILE_PREFIX = 'weave-reference-';

/**
 * Name of the directory that holds the C library that is bundled with the CNI plugin. The library
 * is needed on hosts that have a different libc. The directory is normally next to the plugin
 * binaries.
 */
export const BUNDLED_LIBC_DIRECTORY = 'weave-c';
