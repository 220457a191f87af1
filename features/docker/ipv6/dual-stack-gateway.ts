/**
 * Gives `docker_gwbridge` IPv6 once a network needs it. Docker then publishes ports and masquerades
 * in both families, as on its own bridges. Other hosts keep Docker's default, because a bridge with
 * IPv6 turns on the host's IPv6 forwarding.
 */
import { DOCKER_GATEWAY_BRIDGE, formatGatewayCommand } from '../../../lib/core/docker-gateway.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { isIpv6 } from '../../../lib/core/ip.ts';
import { SerialQueue } from '../../../lib/core/promises.ts';
import type { DockerContext } from '../context.ts';
import type { DockerNetwork } from '../engine-client.ts';

export class DualStackGateway {
  readonly #context: DockerContext;
  readonly #queue = new SerialQueue();

  constructor(context: DockerContext) {
    this.#context = context;
  }

  /**
   * Creates the gateway network with IPv6, or replaces an unused one that has none.
   * @throws {WeaveError} `gateway-in-use` or `container-engine-failed`.
   */
  async prepare(): Promise<void> {
    // Ask the kernel first, because an engine does not answer while it restores its containers.
    const { ip, netns } = this.#context.hostDeps;
    const bridge = ip.link(netns.host, DOCKER_GATEWAY_BRIDGE);
    if (bridge?.addresses.some(({ address }) => isIpv6(address))) return;
    await this.#queue.run('', async () => {
      for (const socket of await this.#context.engines.responsiveSockets())
        await this.#prepare(socket);
    });
  }

  async #prepare(socket: string): Promise<void> {
    let gateway = await this.#context.engines.network(socket, DOCKER_GATEWAY_BRIDGE);
    if (gateway?.EnableIPv6 === true) return;
    if (Object.keys(gateway?.Containers ?? {}).length === 0) {
      await this.#context.engines.replaceGateway(socket, gateway);
      // The engine may have been faster, and have created its own for another container.
      gateway = await this.#context.engines.network(socket, DOCKER_GATEWAY_BRIDGE);
    }
    if (gateway?.EnableIPv6 === false) throw await this.#explainInUse(socket, gateway);
  }

  async #explainInUse(socket: string, gateway: DockerNetwork): Promise<RequestError> {
    const users = (await this.#context.engines.listContainers(socket))
      .filter(({ id }) => id in (gateway.Containers ?? {}))
      .map(({ name }) => name);
    return new RequestError(
      'gateway-in-use',
      `this network has IPv6, but ${DOCKER_GATEWAY_BRIDGE}, which carries its published ports and Internet traffic, has none and is in use. Replace it once with this command, which restarts its containers, and deletes any that were started with --rm:\n    ${formatGatewayCommand(gateway, true, users)}`,
    );
  }
}
