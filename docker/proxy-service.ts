/**
 * Runs the Docker API proxy, and defines the requests that it intercepts. The proxy makes new
 * containers wait for the overlay, and proxied-containers.ts attaches them when they start.
 */

import { chmodSync, chownSync, existsSync, readFileSync, statSync } from 'node:fs';
import { dirname } from 'node:path';
import type { Env } from '../core/env.js';
import { errorText, RequestError } from '../core/errors.js';
import { singleFlight } from '../core/io/single-flight.js';
import { isIpv6, parseCidr } from '../core/ip.js';
import type { AttachOperations } from '../workloads/attach-operations.js';
import type { NameService } from '../workloads/names/name-service.js';
import type { ContainerNamingRules } from '../workloads/names/options.js';
import { DockerApiProxy, type RequestInterceptor } from './api-proxy.js';
import {
  asObject,
  asString,
  type ContainerRewriteOptions,
  type JsonObject,
  normalizeFieldNames,
  rewriteContainerCreate,
  rewriteHostConfig,
  shouldAttach,
  WAIT_ENTRY_POINT,
} from './container-rewrite.js';
import type { DockerEngineClient } from './engine-client.js';
import { DEFAULT_PROXY_SOCKET, type DockerConfig, type ProxyConfig } from './options.js';
import type { ProxiedContainers } from './proxied-containers.js';
import { getWaitMountSource, installWaitProgram } from './wait/install-wait-program.js';

type ProxyServiceConfig = ProxyConfig & Pick<DockerConfig['proxied'], 'hasDns' | 'waitDirectory'>;

export interface ProxyServiceDeps {
  readonly engines: DockerEngineClient;
  readonly containers: ProxiedContainers;
  readonly attachments: Pick<AttachOperations, 'list'>;
  /** The name service, or null if DNS is disabled. */
  readonly names: NameService | null;
  readonly naming: ContainerNamingRules | null;
  readonly env: Env;
}

export class DockerProxyService {
  readonly #config: ProxyServiceConfig;
  readonly #engineSocket: string;
  readonly #deps: ProxyServiceDeps;
  readonly #proxy: DockerApiProxy;
  readonly #installWaitProgram = singleFlight(() => installWaitProgram(this.#config.waitDirectory));
  /** The proxy's addresses in `DOCKER_HOST` format. The Unix socket is first. */
  readonly listenAddresses: string[];

  constructor(config: ProxyServiceConfig, engineSocket: string, deps: ProxyServiceDeps) {
    this.#config = config;
    this.#engineSocket = engineSocket;
    this.#deps = deps;
    this.listenAddresses = [`unix://${config.socketPath}`];
    const interceptors: RequestInterceptor[] = [
      {
        pattern: /^POST \/containers\/create$/,
        rewriteRequest: (body, name) => this.#rewriteCreate(normalizeFieldNames(body), name),
      },
      {
        pattern: /^POST \/containers\/(.+)\/(?:re)?start$/,
        rewriteRequest: (body, name) => this.#rewriteStart(normalizeFieldNames(body), name),
        beforeResponse: (name, signal) =>
          deps.containers.waitUntilAttached(engineSocket, name, signal),
      },
    ];
    if (config.rewritesInspect) {
      interceptors.push({
        pattern: /^GET \/containers\/(.+)\/json$/,
        rewriteResponse: (body) => this.#rewriteInspect(body),
      });
    }
    this.#proxy = new DockerApiProxy(engineSocket, interceptors, deps.env.log);
  }

  /**
   * Starts listening.
   * @throws {WeaveError} `listen-failed`
   */
  async start(): Promise<void> {
    await this.#proxy.listen(this.#config.socketPath);
    this.copyEngineSocketPermissions();
    const { tls } = this.#config;
    if (tls !== null) {
      const credentials = {
        ca: readFileSync(tls.caFile),
        cert: readFileSync(tls.certFile),
        key: readFileSync(tls.keyFile),
      };
      // Reject an empty CA file, so that Node.js cannot fall back to trusting the public CAs.
      if (credentials.ca.length === 0) throw new Error(`${tls.caFile} is empty`);
      this.listenAddresses.push(`tcp://${await this.#proxy.listenTls(tls.address, credentials)}`);
    }
    this.#deps.env.log.info('serving the Docker API proxy', {
      address: this.listenAddresses.join(' '),
    });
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

  async #rewriteCreate(body: JsonObject, name: string): Promise<JsonObject> {
    const { isDefault } = this.#config;
    // Settings that were copied from a proxied container already include the wait program. If the
    // copy will not be attached, mount the variant that does not wait, or it would wait forever.
    const [program] = [body['Entrypoint']].flat();
    if (program === WAIT_ENTRY_POINT && !shouldAttach(body, true)) {
      await this.#installWaitProgram();
      const HostConfig = rewriteHostConfig(
        asObject(body['HostConfig']),
        this.#rewriteOptions(false),
      );
      return { ...body, HostConfig };
    }
    if (!shouldAttach(body, isDefault)) return body;
    const imageName = asString(body['Image']);
    const image =
      imageName === '' ? {} : await this.#deps.engines.imageConfig(this.#engineSocket, imageName);
    // Clients recognise this status and message, and pull the image.
    if (image === null) throw new RequestError('no-image', `No such image: ${imageName}`, 404);
    if (!shouldAttach(body, isDefault)) return body;
    await this.#installWaitProgram();
    return rewriteContainerCreate(body, name, image, this.#rewriteOptions(true));
  }

  /**
   * Restores the proxy's settings if a start request replaces the container's HostConfig, which
   * API versions before 1.24 allow. The HostConfig is a field of the body or the body itself.
   */
  async #rewriteStart(body: JsonObject, name: string): Promise<JsonObject> {
    if (Object.keys(body).length === 0) return body;
    const container = await this.#deps.engines.container(this.#engineSocket, name);
    if (container?.entryPoint !== WAIT_ENTRY_POINT) return body;
    const HostConfig = asObject(body['HostConfig'] ?? body);
    const rules = this.#rewriteOptions(shouldAttach({ HostConfig, Env: container.env }, true));
    await this.#installWaitProgram();
    const rewritten = rewriteHostConfig(HostConfig, rules);
    return HostConfig === body ? rewritten : { ...body, HostConfig: rewritten };
  }

  /** Replaces the container's address on Docker's bridge with its first overlay address. */
  async #rewriteInspect(body: JsonObject): Promise<JsonObject> {
    const attachments = await this.#deps.attachments.list();
    const found = attachments.find(({ container }) => container?.id === body['Id']);
    const cidr = found?.cidrs
      .map((text) => parseCidr(text))
      .find(({ address }) => !isIpv6(address));
    if (found === undefined || cidr === undefined) return body;
    const overlay = {
      MacAddress: found.mac,
      IPAddress: cidr.address,
      IPPrefixLen: cidr.prefixLength,
    };
    return { ...body, NetworkSettings: { ...asObject(body['NetworkSettings']), ...overlay } };
  }

  #rewriteOptions(isAttached: boolean): ContainerRewriteOptions {
    const { names, naming } = this.#deps;
    const { hasDns, waitDirectory } = this.#config;
    // If the router's DNS server is not listening, keep Docker's default DNS settings for the
    // container.
    const address = isAttached && hasDns ? (names?.server.servedAddress() ?? null) : null;
    const dns =
      names === null || naming === null || address === null
        ? null
        : { address, domain: names.domain.replace(/\.$/, ''), naming };
    return { waitMountSource: getWaitMountSource(waitDirectory, isAttached), dns };
  }
}
