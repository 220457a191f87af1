/**
 * Runs the Docker API proxy, and connects new containers to the networks that WEAVE_CIDR requests.
 * The engine sets those networks up on every start, so the container never has to wait for its
 * interface.
 */

import { chmodSync, chownSync, existsSync, statSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { Env } from '../core/env.js';
import { errorText } from '../core/errors.js';
import { type Cidr, formatCidr } from '../core/ip.js';
import type { NameService } from '../workloads/names/name-service.js';
import type { ContainerNamingRules } from '../workloads/names/options.js';
import type { WorkloadRegistryRunner } from '../workloads/registry/registry-runner.js';
import { EMPTY_ATTACH_SPEC } from '../workloads/registry/workload-registry.js';
import { DockerApiProxy } from './api-proxy.js';
import { ETC_HOSTS_ENDPOINT_OPTION, formatEtcHostsOption } from './container-etc-hosts.js';
import type { DockerEngineClient } from './docker-engines.js';
import { MULTICAST_OPTION } from './network-driver.js';
import { DEFAULT_PROXY_SOCKET, type ProxyConfig } from './options.js';
import {
  type ContainerCreatePlan,
  type ContainerRewriteOptions,
  getContainerFqdn,
  type JsonObject,
  planContainerCreate,
} from './proxy-rules.js';

export interface ProxyServiceDeps {
  readonly engines: DockerEngineClient;
  readonly workloads: WorkloadRegistryRunner;
  readonly defaultSubnet: Cidr;
  /** The name service, or null if DNS is disabled. */
  readonly names: NameService | null;
  readonly naming: ContainerNamingRules | null;
  /**
   * The name of the Docker network driver to use when the proxy creates a network for a subnet in a
   * container's WEAVE_CIDR variable.
   */
  readonly driver: string;
  readonly env: Env;
}

export class DockerProxyService {
  readonly #config: ProxyConfig;
  readonly #engineSocket: string;
  readonly #deps: ProxyServiceDeps;
  readonly #proxy: DockerApiProxy;

  constructor(config: ProxyConfig, engineSocket: string, deps: ProxyServiceDeps) {
    this.#config = config;
    this.#engineSocket = engineSocket;
    this.#deps = deps;
    const beforeCreate = async (body: JsonObject, name: string) => {
      const plan = planContainerCreate(body, name, this.#rules());
      if (plan === null) return { body, afterCreate: async () => {} };
      return { body: plan.body, afterCreate: (id: string) => this.#connect(id, plan) };
    };
    this.#proxy = new DockerApiProxy(engineSocket, beforeCreate, deps.env.log);
  }

  /** The proxy's address in `DOCKER_HOST` format. */
  get address(): string {
    return `unix://${this.#config.socketPath}`;
  }

  /**
   * Starts listening.
   * @throws {WeaveError} `listen-failed`
   */
  async start(): Promise<void> {
    await this.#proxy.listen(this.#config.socketPath);
    this.copyEngineSocketPermissions();
    this.#deps.env.log.info('serving the Docker API proxy', { address: this.address });
  }

  async stop(): Promise<void> {
    await this.#proxy.close();
  }

  /**
   * Gives the proxy's socket the same owner and permissions as Docker's socket, because both
   * sockets grant full access to Docker. Call this again whenever Docker starts. At boot, the
   * router may start before Docker's socket exists.
   */
  copyEngineSocketPermissions(): void {
    if (!existsSync(this.#engineSocket)) return;
    const { uid, gid, mode } = statSync(this.#engineSocket);
    const path = this.#config.socketPath;
    try {
      chownSync(path, uid, gid);
      chmodSync(path, mode & 0o777);
      // Let other users traverse the socket directory. This is safe, because the other sockets in
      // it have restrictive permissions.
      if (path === DEFAULT_PROXY_SOCKET) chmodSync(dirname(path), 0o711);
    } catch (error) {
      const fields = { socket: path, error: errorText(error) };
      this.#deps.env.log.warn(
        'failed to set permissions on the Docker API proxy socket; only root can use it',
        fields,
      );
    }
  }

  #rules(): ContainerRewriteOptions {
    const { names, naming, defaultSubnet } = this.#deps;
    // If the router's DNS server is not listening, keep Docker's default DNS settings for the
    // container.
    const address = names?.servedAddress() ?? null;
    const dns =
      names === null || naming === null || address === null
        ? null
        : { address, domain: names.domain.replace(/\.$/, ''), naming };
    return { isDefault: this.#config.isDefault, defaultSubnet, dns };
  }

  async #connect(id: string, { body, connections, later }: ContainerCreatePlan): Promise<void> {
    const { engines, workloads, driver, defaultSubnet } = this.#deps;
    const options = connections.length === 0 ? {} : await this.#endpointOptions(body, id);
    for (const { network, subnet, address } of connections) {
      if ((await engines.network(this.#engineSocket, network)) === null) {
        const plan = { name: network, driver, subnet: subnet ?? formatCidr(defaultSubnet) };
        await engines.createNetwork(this.#engineSocket, {
          ...plan,
          options: { [MULTICAST_OPTION]: 'true' },
        });
      }
      await engines.connect(this.#engineSocket, network, id, { address, options });
    }
    if (later.length === 0) return;
    const multicastRoute = connections.length === 0;
    workloads.addSpec(id, { ...EMPTY_ATTACH_SPEC, cidrs: later, isExact: true, multicastRoute });
  }

  async #endpointOptions(body: JsonObject, id: string): Promise<Record<string, string>> {
    const name = getContainerFqdn(body, id);
    if (name === null) return {};
    const dataDirectory = await this.#deps.engines.dataDirectory(this.#engineSocket);
    const path = join(dataDirectory, 'containers', id, 'hosts');
    return { [ETC_HOSTS_ENDPOINT_OPTION]: formatEtcHostsOption({ name, path }) };
  }
}
