/**
 * Deletes the plugin's Docker networks when no router is running, for `weave reset --force`. Docker
 * calls the plugin while it deletes a network, and stalls if the plugin is missing. A temporary
 * listener therefore acknowledges those calls. The reset removes all interfaces and leases anyway.
 */
import { basename } from 'node:path';
import { errorText } from '../../lib/core/errors.ts';
import { listen, type RequestListener } from '../../lib/core/io/http-listener.ts';
import { DockerEngineClient } from './engine-client.ts';
import { ADDRESS_SPACES } from './plugin-request-handler.ts';

/** The responses to the calls that activate the plugin or delete a network. */
const RESPONSES: Readonly<Record<string, object>> = {
  '/Plugin.Activate': { Implements: ['NetworkDriver', 'IpamDriver'] },
  '/NetworkDriver.GetCapabilities': { Scope: 'local' },
  '/NetworkDriver.RevokeExternalConnectivity': {},
  '/NetworkDriver.Leave': {},
  '/NetworkDriver.DeleteEndpoint': {},
  '/NetworkDriver.DeleteNetwork': {},
  '/IpamDriver.GetCapabilities': {},
  '/IpamDriver.GetDefaultAddressSpaces': ADDRESS_SPACES,
  '/IpamDriver.ReleaseAddress': {},
  '/IpamDriver.ReleasePool': {},
};

const acknowledge: RequestListener = (request, response) => {
  const body = RESPONSES[request.url ?? ''];
  request.resume().on('end', () => {
    response.writeHead(body === undefined ? 500 : 200, { 'Content-Type': 'application/json' });
    response.end(JSON.stringify(body ?? { Err: 'Weave Net is being reset' }));
  });
};

/**
 * Deletes the networks of the local-scope driver. Returns a message for each engine that failed.
 * @param pluginSocket The driver's socket. Docker names the driver after this file.
 */
export async function removeNetworks(
  engineSockets: readonly string[],
  pluginSocket: string,
): Promise<string[]> {
  const engines = new DockerEngineClient(engineSockets);
  const problems: string[] = [];
  for (const socket of await engines.runningSockets()) {
    try {
      for (const { Id, Driver } of await engines.networks(socket)) {
        if (Driver !== basename(pluginSocket, '.sock')) continue;
        const plugin = await listen({ kind: 'unix', path: pluginSocket }, acknowledge, () => {});
        await engines.deleteNetwork(socket, Id).finally(() => plugin.close());
      }
      await engines.restoreGateway(socket);
    } catch (error) {
      problems.push(`cannot remove Weave Net's Docker networks: ${errorText(error)}`);
    }
  }
  return problems;
}
