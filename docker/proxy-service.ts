/**
 * Connects the Docker API proxy with router and engine: new containers join the networks that
 * WEAVE_CIDR asks for. The engine itself sets them up at every start, so neither proxy nor program
 * in the container has to wait.
 */

import { chmodSync, chownSync, existsSync, statSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { Env } from '../core/env.js';
import { errorText } from '../core/errors.js';
import { type Cidr, formatCidr } from '../core/ip.js';
import type { NameService } from '../workloads/names/name-service.js';
import type { ContainerNaming } from '../workloads/names/options.js';
import type { BookRunner } from '../workloads/registry/book-runner.js';
import { NO_WISH } from '../workloads/registry/workload-book.js';
import { ApiProxy } from './api-proxy.js';
import { formatHostsOption, HOSTS_OPTION } from './container-etc-hosts.js';
import type { DockerEngines } from './docker-engines.js';
import { MULTICAST_OPTION } from './network-driver.js';
import { DEFAULT_PROXY_SOCKET, type ProxyConfig } from './options.js';
import {
  type CreatePlan,
  type Json,
  ownNameOf,
  type ProxyRules,
  planCreate,
} from './proxy-rules.js';

export interface ProxyServiceDeps {
  readonly engines: DockerEngines;
  readonly workloads: BookRunner;
  readonly defaultSubnet: Cidr;
  /** null: off. */
  readonly names: NameService | null;
  readonly naming: ContainerNaming | null;
  /** Driver of networks made for WEAVE_CIDR. */
  readonly driver: string;
  readonly env: Env;
}

export class ProxyService {
  readonly #config: ProxyConfig;
  readonly #engineSocket: string;
  readonly #deps: ProxyServiceDeps;
  readonly #proxy: ApiProxy;

  constructor(config: ProxyConfig, engineSocket: string, deps: ProxyServiceDeps) {
    this.#config = config;
    this.#engineSocket = engineSocket;
    this.#deps = deps;
    const beforeCreate = async (body: Json, name: string) => {
      const plan = planCreate(body, name, this.#rules());
      if (plan === null) return { body, afterCreate: async () => {} };
      return { body: plan.body, afterCreate: (id: string) => this.#connect(id, plan) };
    };
    this.#proxy = new ApiProxy(engineSocket, beforeCreate, deps.env.log);
  }

  /** As clients write it. */
  get address(): string {
    return `unix://${this.#config.socketPath}`;
  }

  /** @throws {WeaveError} `listen-failed` */
  async start(): Promise<void> {
    await this.#proxy.listen(this.#config.socketPath);
    this.openToUsersOfEngine();
    this.#deps.env.log.info('serving the Docker API proxy', { address: this.address });
  }

  async stop(): Promise<void> {
    await this.#proxy.close();
  }

  /**
   * Who may use the engine may use the proxy, which can do the same. To be called again when the
   * engine has started: at boot it comes after the router.
   */
  openToUsersOfEngine(): void {
    if (!existsSync(this.#engineSocket)) return;
    const { uid, gid, mode } = statSync(this.#engineSocket);
    const path = this.#config.socketPath;
    try {
      chownSync(path, uid, gid);
      chmodSync(path, mode & 0o777);
      // The other sockets in it are closed to others by modes of their own.
      if (path === DEFAULT_PROXY_SOCKET) chmodSync(dirname(path), 0o711);
    } catch (error) {
      const fields = { socket: path, error: errorText(error) };
      this.#deps.env.log.warn('only root can use the Docker API proxy', fields);
    }
  }

  #rules(): ProxyRules {
    const { names, naming, defaultSubnet } = this.#deps;
    // If the name server cannot be reached, containers are better off with that of the engine.
    const address = names?.servedAddress() ?? null;
    const dns =
      names === null || naming === null || address === null
        ? null
        : { address, domain: names.domain.replace(/\.$/, ''), naming };
    return { isDefault: this.#config.isDefault, defaultSubnet, dns };
  }

  async #connect(id: string, { body, connections, later }: CreatePlan): Promise<void> {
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
    workloads.wish(id, { ...NO_WISH, cidrs: later, isExact: true, multicastRoute });
  }

  async #endpointOptions(body: Json, id: string): Promise<Record<string, string>> {
    const name = ownNameOf(body, id);
    if (name === null) return {};
    const folder = await this.#deps.engines.dataFolder(this.#engineSocket);
    const path = join(folder, 'containers', id, 'hosts');
    return { [HOSTS_OPTION]: formatHostsOption({ name, path }) };
  }
}
