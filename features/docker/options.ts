/** Defines the command-line options of the Docker plugin, and builds its configuration. */

import { isValidInterfaceName } from '../../host/linux/interface-names.ts';
import { DOCKER_PLUGIN_SOCKET_PATHS } from '../../lib/api/host-resource-names.ts';
import { DEFAULT_CONTAINER_ENGINE_SOCKETS } from '../../lib/core/containers.ts';
import { isSocketPath } from '../../lib/core/listen-address.ts';
import {
  commaSeparatedListSchema,
  flagOption,
  type ParsedOptions,
  socketPathSchema,
  valueOption,
} from '../../lib/core/option-spec.ts';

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
};

export type DockerConfig = { readonly docker: ReturnType<typeof buildDockerConfig> };

export function buildDockerConfig(values: ParsedOptions<typeof dockerOptions>) {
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
  });
}
