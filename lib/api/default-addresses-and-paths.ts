/**
 * Default listen addresses and file paths of the router. This file has no imports, so that the CLI
 * starts quickly.
 * Source: docs/weave-net-2/http-api.md 1.
 */
export const DEFAULT_HTTP_ADDRESS = '127.0.0.1:6784';
export const DEFAULT_STATUS_ADDRESS = '127.0.0.1:6782';
/** Root-only Unix socket of the control API. The CLI tries it before TCP. */
export const DEFAULT_SOCKET_PATH = '/run/weave/weave.sock';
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
export const DEFAULT_CONFIG_PATH = '/etc/weave/weave.yaml';
/** Path prefix of the router's state files. See `StateFileName` in host-resource-names.ts. */
export const DEFAULT_DB_PREFIX = '/var/lib/weave/weave';
/** The router's log file when `weave launch` starts it without systemd. */
export const DEFAULT_LOG_PATH = '/var/log/weave.log';
