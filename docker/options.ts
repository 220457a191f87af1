/**
 * Defines the command-line options of the Docker plugin and the Docker API proxy, and builds their
 * configuration.
 * Source: docs/reference/docker.md 3.
 */
import { DOCKER_PLUGIN_SOCKET_PATHS } from '../api/host-resources.js';
import { DEFAULT_CONTAINER_ENGINE_SOCKETS } from '../core/containers.js';
import { isSocketPath } from '../core/listen-address.js';
import {
  commaSeparatedListSchema,
  createOptionSchema,
  flagOption,
  type ParsedOptions,
  socketPathSchema,
  valueOption,
} from '../core/option-spec.js';
import { isValidInterfaceName } from '../host/linux/interface-names.js';

/**
 * The default path of the Docker API proxy's socket. Weave Net 2 called this socket `weave.sock`,
 * but the router now uses that name for its own API socket.
 */
export const DEFAULT_PROXY_SOCKET = '/run/weave/docker.sock';

const engineSockets = commaSeparatedListSchema(
  'Unix sockets like unix:///var/run/docker.sock',
  (item) => {
    const path = item.replace(/^unix:\/\//, '');
    return isSocketPath(path) ? path : undefined;
  },
);

const bridges = commaSeparatedListSchema('interface names', (item) =>
  isValidInterfaceName(item) ? item : undefined,
);

const proxySocket = createOptionSchema(
  'a Unix socket like unix:///run/weave/docker.sock (the proxy does not listen on TCP)',
  (value) => {
    const path = value.replace(/^unix:\/\//, '');
    return isSocketPath(path) ? path : undefined;
  },
);

export const dockerOptions = {
  'docker-api': valueOption(
    engineSockets,
    'Unix sockets of container engines (empty to disable)',
    DEFAULT_CONTAINER_ENGINE_SOCKETS.map((path) => `unix://${path}`).join(','),
  ),
  'docker-bridge': valueOption(
    bridges,
    "names of Docker's bridges, if they differ from the defaults",
    '',
    'DOCKER_BRIDGE',
  ),
  plugin: {
    ...flagOption(
      'serve the Docker network plugin if Docker is installed (--plugin=false to disable)',
    ),
    default: 'true',
  },
  // Docker discovers plugins by their socket files, and names each driver after its file.
  'plugin-mesh-socket': valueOption(
    socketPathSchema,
    'socket of the "weavemesh" driver; Docker names the driver after this file (empty to disable)',
    DOCKER_PLUGIN_SOCKET_PATHS.mesh,
  ),
  'plugin-socket': valueOption(
    socketPathSchema,
    'socket of the "weave" driver, which requires a Docker cluster store (empty to disable)',
    DOCKER_PLUGIN_SOCKET_PATHS.network,
  ),
  'plugin-v2': flagOption('run as a Docker managed plugin, for swarm mode'),
  'plugin-v2-multicast': flagOption("enable multicast on the managed plugin's networks"),
  proxy: {
    ...flagOption('serve the Docker API proxy if Docker is installed (--proxy=false to disable)'),
    default: 'true',
  },
  H: valueOption(
    proxySocket,
    'socket on which the Docker API proxy listens',
    `unix://${DEFAULT_PROXY_SOCKET}`,
  ),
  'no-default-ipalloc': flagOption(
    'make the Docker API proxy attach only containers that set WEAVE_CIDR',
  ),
};

type DockerValues = ParsedOptions<typeof dockerOptions>;
export type DockerConfig = ReturnType<typeof buildDockerConfig>;
export type ProxyConfig = NonNullable<DockerConfig['proxy']>;

export function buildDockerConfig(values: DockerValues) {
  const socket = (path: string): string | null => (values.plugin && path !== '' ? path : null);
  return Object.freeze({
    /**
     * The socket path of the "weavemesh" network and IPAM driver, or null if that driver is
     * disabled.
     */
    meshSocket: socket(values['plugin-mesh-socket']),
    /**
     * The socket path of the "weave" network driver, or null if that driver is disabled. The driver
     * has global scope, so it requires Docker's cluster store.
     */
    globalSocket: socket(values['plugin-socket']),
    /** The API proxy's settings, or null if the proxy is disabled. */
    proxy: values.proxy
      ? {
          socketPath: values.H,
          /**
           * Whether the proxy attaches containers to the overlay even if they don't set the
           * WEAVE_CIDR environment variable.
           */
          isDefault: !values['no-default-ipalloc'],
        }
      : null,
    /**
     * The settings for running as a Docker managed plugin, or null if the router is not a managed
     * plugin. A managed plugin has no access to the engine API.
     */
    managed: values['plugin-v2'] ? { hasMulticast: values['plugin-v2-multicast'] } : null,
  });
}
