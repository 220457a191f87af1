/**
 * Options of the Docker plugin and of the Docker API proxy, and their configuration.
 * Source: docs/reference/docker.md 3.
 */
import { PLUGIN_SOCKETS } from '../api/host-resources.js';
import { DEFAULT_ENGINE_SOCKETS } from '../core/containers.js';
import { isSocketPath } from '../core/listen-address.js';
import { flag, listOf, socketPath, text, type ValuesOf, value } from '../core/option-spec.js';
import { isInterfaceName } from '../host/linux/interface-names.js';

/** Beside the engine's own; the control socket has the name that the original's proxy had. */
export const DEFAULT_PROXY_SOCKET = '/run/weave/docker.sock';

const engineSockets = listOf('Unix sockets like unix:///var/run/docker.sock', (item) => {
  const path = item.replace(/^unix:\/\//, '');
  return isSocketPath(path) ? path : undefined;
});

const bridges = listOf('interface names', (item) => (isInterfaceName(item) ? item : undefined));

const proxySocket = text(
  'a Unix socket like unix:///run/weave/docker.sock (the proxy does not listen on TCP)',
  (value) => {
    const path = value.replace(/^unix:\/\//, '');
    return isSocketPath(path) ? path : undefined;
  },
);

export const dockerOptions = {
  'docker-api': value(
    engineSockets,
    'Unix sockets of container engines; empty = none',
    DEFAULT_ENGINE_SOCKETS.map((path) => `unix://${path}`).join(','),
  ),
  'docker-bridge': value(
    bridges,
    "names of Docker's bridges, if they are not the usual",
    '',
    'DOCKER_BRIDGE',
  ),
  plugin: {
    ...flag('network plugin for Docker, if there is an engine; --plugin=false = off'),
    default: 'true',
  },
  // Engines look for plugins there; the names of the files are those of the drivers.
  'plugin-mesh-socket': value(
    socketPath,
    'socket of the driver "weavemesh", which Docker names after the file; empty = off',
    PLUGIN_SOCKETS.mesh,
  ),
  'plugin-socket': value(
    socketPath,
    'socket of the driver "weave", which needs Docker\'s cluster store; empty = off',
    PLUGIN_SOCKETS.network,
  ),
  'plugin-v2': flag('run as a plugin managed by Docker, for swarm mode'),
  'plugin-v2-multicast': flag('route multicast over the networks of that plugin'),
  proxy: {
    ...flag('Docker API proxy, if there is an engine; --proxy=false = off'),
    default: 'true',
  },
  H: value(proxySocket, 'socket of the proxy', `unix://${DEFAULT_PROXY_SOCKET}`),
  'no-default-ipalloc': flag('the proxy connects only containers with the variable WEAVE_CIDR'),
};

type DockerValues = ValuesOf<typeof dockerOptions>;
export type DockerConfig = ReturnType<typeof buildDockerConfig>;
export type ProxyConfig = NonNullable<DockerConfig['proxy']>;

export function buildDockerConfig(values: DockerValues) {
  const socket = (path: string): string | null => (values.plugin && path !== '' ? path : null);
  return Object.freeze({
    /** Driver for networks that the routers coordinate, with addresses; null: off. */
    meshSocket: socket(values['plugin-mesh-socket']),
    /** Driver for networks that the engine's cluster store coordinates; null: off. */
    globalSocket: socket(values['plugin-socket']),
    /** null: off. */
    proxy: values.proxy
      ? {
          socketPath: values.H,
          /** Containers without the variable WEAVE_CIDR take part. */
          isDefault: !values['no-default-ipalloc'],
        }
      : null,
    /** The router runs as a plugin that the engine manages, without access to it; null: it doesn't. */
    managed: values['plugin-v2'] ? { hasMulticast: values['plugin-v2-multicast'] } : null,
  });
}
