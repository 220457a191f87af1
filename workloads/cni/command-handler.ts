/**
 * Implements the CNI commands: allocates addresses, creates and removes interfaces, and rolls back
 * when a step fails. Commands for the same attachment are serialised, and all others run
 * concurrently. A pod's address stays allocated until a DEL or GC command releases it, even if the
 * pod's interface disappears earlier.
 * Source: CNI specification 1.1.0 section 2; spec/weave-net-2/kubernetes.md 1.
 */

import { setImmediate } from 'node:timers/promises';
import { derivePodVethName } from '../../host/linux/interface-names.ts';
import {
  CNI_ATTACHMENT_ID_PREFIX,
  CniError,
  CniErrorCode,
  type CniReply,
  type CniRequest,
  cniNetworkIdPrefix,
  formatCniAttachmentId,
  isThirdPartyIpam,
} from '../../lib/api/cni-endpoint.ts';
import { errorText } from '../../lib/core/errors.ts';
import { announce } from '../../lib/core/facts.ts';
import {
  type Cidr,
  cidrContains,
  FAMILIES,
  type Family,
  formatCidr,
  getAddressBitLength,
  type Ip,
  ipFamily,
  isLinkLocal,
  networkOf,
} from '../../lib/core/ip.ts';
import { SerialQueue } from '../../lib/core/promises.ts';
import type { AddressService } from '../addresses/address-service.ts';
import type { FeatureContext } from '../context.ts';
import type { PlannedRoute } from '../registry/workload-connector.ts';
import { EMPTY_ATTACH_SPEC } from '../registry/workload-registry.ts';
import {
  type CniConfig,
  getBandwidthLimits,
  getConfiguredSubnet,
  parseCniConfig,
  parseRequestedIpsAndMac,
  type RequestedPodAddress,
  type RequestedPodIpsAndMac,
} from './network-config.ts';
import type { PodNetwork } from './pod-network.ts';
import {
  addRoutes,
  addressesFromPrevResult,
  buildCniResultFromAllocator,
  buildCniResultFromDelegatedIpam,
  type CniAttachmentResult,
  createIpFamilyFilter,
  formatCniResult,
  parsePrevResult,
  planPodRoutes,
} from './result.ts';

/**
 * The queue key for tasks that assign a gateway address to the bridge. Tasks with the same key run
 * one at a time. This key cannot collide with the other keys, which are CNI attachment IDs.
 */
const EXPOSE_KEY = 'expose';

/** Maximum number of distinct ignored configuration fields to log. */
const MAX_LOGGED_FIELDS = 100;

export interface CniContext extends FeatureContext {
  /** The Kubernetes node, which may delay new pods, or null outside Kubernetes. */
  readonly kubernetes: {
    /** The IP families in which new pods get addresses. They depend on the cluster. */
    readonly podFamilies: readonly Family[];
    podDelayReason(): Promise<string | null>;
  } | null;
  /** The network policies, which isolate a new pod at first, or null if they are disabled. */
  readonly policies: { admitPod(portName: string): Promise<string | null> } | null;
}

interface AttachmentRequest {
  readonly request: CniRequest;
  readonly config: CniConfig;
  readonly ident: string;
}

export class CniCommandHandler {
  readonly #context: CniContext;
  readonly #network: PodNetwork;
  /**
   * Ignored configuration fields that have already been logged. Holds at most MAX_LOGGED_FIELDS
   * entries.
   */
  readonly #loggedIgnoredFields = new Set<string>();
  /**
   * Runs the CNI commands for each pod interface one at a time. The queue's length is limited by
   * the number of API connections.
   */
  readonly #queue = new SerialQueue();
  readonly counters = { adds: 0, deletes: 0, checks: 0, collected: 0, failures: 0 };

  constructor(context: CniContext, network: PodNetwork) {
    this.#context = context;
    this.#network = network;
  }

  /** Runs a CNI command. It never rejects, because errors are returned in the reply. */
  async run(request: CniRequest, signal: AbortSignal): Promise<CniReply> {
    try {
      const config = parseCniConfig(request.config, request, this.#context.config.bridge, (field) =>
        this.#logIgnoredField(field),
      );
      const { containerId, ifName, command } = request;
      const ident = formatCniAttachmentId(config.name, containerId, ifName);
      const attachment = { request, config, ident };
      if (command === 'STATUS') return { result: this.#status() };
      if (command === 'GC') return { result: await this.#garbageCollect(config) };
      return await this.#queue.run(ident, async () => ({
        result: await this.#runCommand(attachment, signal),
      }));
    } catch (error) {
      this.counters.failures += 1;
      const isCniError = error instanceof CniError;
      return {
        error: {
          code: isCniError ? error.code : CniErrorCode.failed,
          msg: errorText(error),
          details: isCniError ? error.details : '',
        },
      };
    }
  }

  async #runCommand(attachment: AttachmentRequest, signal: AbortSignal) {
    const { plugin, command } = attachment.request;
    switch (command) {
      case 'ADD':
        this.counters.adds += 1;
        await this.#waitForBacklog();
        return plugin === 'weave-ipam'
          ? await this.#allocate(attachment, signal)
          : await this.#addAndAdmit(attachment, signal);
      case 'DEL':
        this.counters.deletes += 1;
        await this.#delete(attachment);
        return null;
      default:
        this.counters.checks += 1;
        this.#check(attachment);
        return null;
    }
  }

  /**
   * Waits for the ADDs that are queued on the API socket, so that they all share their journal
   * writes and nftables transactions. Node accepts only one connection per event loop iteration,
   * and reads it in the next. The wait is short, because at most MAX_WAITING_API_REQUESTS can join
   * it.
   */
  async #waitForBacklog(): Promise<void> {
    // Finish the iteration in which this request was read.
    await setImmediate();
    let seen = 0;
    while (seen < this.counters.adds) {
      seen = this.counters.adds;
      await setImmediate();
    }
  }

  async #allocate({ request, config, ident }: AttachmentRequest, signal: AbortSignal) {
    const { cidrs } = await this.#obtainAddress(
      ident,
      config,
      parseRequestedIpsAndMac(config, request),
      signal,
    );
    return formatCniResult(config.cniVersion, this.#buildResult(config, cidrs));
  }

  /**
   * Obtains an IP address for a pod interface. It claims the requested static address if there is
   * one, and otherwise allocates a free address. Calling it again for the same interface returns
   * the same address.
   */
  async #obtainAddress(
    ident: string,
    config: CniConfig,
    { addresses: wanted }: RequestedPodIpsAndMac,
    signal: AbortSignal,
  ): Promise<{ readonly cidrs: readonly Cidr[]; readonly fresh: boolean }> {
    const { client } = this.#requireAllocator();
    const subnet = getConfiguredSubnet(config);
    const holder = { ident, watched: false };
    if (wanted.length === 0) {
      const { cidr, fresh } = await client.allocate({ ...holder, subnet }, { signal });
      return { cidrs: [cidr], fresh };
    }
    const { cidrs, ipv4: cidr } = this.#validateStaticAddresses(wanted, subnet);
    const other = client.lookup(ident, null).find(({ address }) => address !== cidr.address);
    if (other !== undefined) {
      throw new CniError(
        CniErrorCode.failed,
        `cannot assign ${cidr.address}: this pod interface already has the address ${formatCidr(other)}`,
        'run CNI DEL for the interface before requesting a different address',
      );
    }
    const request = { ...holder, cidr, optimistic: false };
    return { cidrs, fresh: await client.claim(request, { signal, isUnused: true }) };
  }

  /**
   * Validates the static addresses that were requested for a pod. In the result, `cidrs` lists
   * those addresses with their prefix lengths, and `ipv4` is the IPv4 address to claim from the
   * allocator.
   */
  #validateStaticAddresses(wanted: readonly RequestedPodAddress[], subnet: Cidr | null) {
    const { ipv6Mapping } = this.#context.hostDeps;
    const { defaultSubnet, universe } = this.#requireAllocator();
    const network = ipv6Mapping.requireIpv4Cidr(subnet ?? defaultSubnet);
    const range = subnet === null ? universe : network;
    const cidrs = wanted.map(({ ip, prefixLength }) => ({
      address: ip,
      prefixLength:
        prefixLength ??
        network.prefixLength + getAddressBitLength(ip) - getAddressBitLength(network.address),
    }));
    const [ipv4, ...others] = cidrs.map((cidr) => ipv6Mapping.requireIpv4Cidr(cidr));
    if (ipv4 !== undefined && !cidrContains(range, ipv4.address)) {
      throw new CniError(
        CniErrorCode.invalidConfig,
        `${ipv4.address} is not in ${formatCidr(range)}, the range of this network`,
        "request a free address in the network's range, or omit the address to have one allocated",
      );
    }
    if (ipv4 !== undefined && others.every(({ address }) => address === ipv4.address)) {
      return { cidrs, ipv4 };
    }
    throw new CniError(
      CniErrorCode.invalidConfig,
      `cannot assign ${cidrs.map(formatCidr).join(' and ')}: a pod can only have one IPv4 address and the IPv6 address derived from it`,
      'request only the IPv4 address',
    );
  }

  /** Attaches a pod, and removes it again if it would stay isolated. */
  async #addAndAdmit(attachment: AttachmentRequest, signal: AbortSignal) {
    const result = await this.#add(attachment, signal);
    const reason = await this.#context.policies?.admitPod(derivePodVethName(attachment.ident));
    if (reason == null) return result;
    // If the connection has closed, the plugin may be repeating this ADD with the next router.
    signal.throwIfAborted();
    await this.#delete(attachment);
    // The plugin does not retry this code, so the kubelet shows the reason before it tries again.
    throw new CniError(CniErrorCode.failed, "cannot apply this pod's network policies", reason);
  }

  async #add({ request, config, ident }: AttachmentRequest, signal: AbortSignal) {
    const { ipam, workloads } = this.#context;
    if (request.netns === '') {
      throw new CniError(
        CniErrorCode.invalidEnvironment,
        'CNI_NETNS: ADD requires a network namespace',
      );
    }
    const usesThirdPartyIpam = isThirdPartyIpam(config.ipam.type);
    const requested = parseRequestedIpsAndMac(config, request);
    const previous = parsePrevResult(config.prevResult ?? {});
    const granted = usesThirdPartyIpam
      ? null
      : await this.#obtainAddress(ident, config, requested, signal);
    try {
      const offer =
        granted === null
          ? buildCniResultFromDelegatedIpam(request, config)
          : this.#buildResult(config, granted.cidrs);
      const hostAddresses = new Set<Ip>();
      const given = await addRoutes(offer, config, async (cidr) => {
        const gateway = await this.#gatewayFor(cidr, config, signal);
        if (cidrContains(cidr, gateway)) hostAddresses.add(gateway);
        return gateway;
      });
      const planned = planPodRoutes(given);
      const addresses = given.ips.map(({ address }) => address);
      const { interfaces, routedElsewhere } = await this.#network.attach({
        ident,
        netns: request.netns,
        ifName: request.ifName,
        addresses,
        pod: request.pod ?? null,
        routes: planned,
        mac: requested.mac,
        mtu: config.mtu || null,
        hairpin: config.hairpinMode,
        bandwidth: getBandwidthLimits(config),
      });
      const elsewhere = new Set(routedElsewhere.map(formatCidr));
      const installed = planned.filter(
        ({ destination }) => !elsewhere.has(formatCidr(destination)),
      );
      const isViaHost = ({ gateway }: PlannedRoute): boolean =>
        gateway !== null && hostAddresses.has(gateway);
      const [port = { name: '' }] = interfaces;
      workloads.expectWorkload(ident, port.name);
      workloads.addSpec(ident, {
        ...EMPTY_ATTACH_SPEC,
        cidrs: addresses.map(formatCidr),
        staticRoutes: installed.filter((route) => !isViaHost(route)).map(toStoredRoute),
      });
      workloads.setRoutes(ident, installed.filter(isViaHost).map(toStoredRoute));
      const routes = given.routes.filter(
        ({ destination }) => !elsewhere.has(formatCidr(networkOf(destination))),
      );
      return formatCniResult(config.cniVersion, { ...given, interfaces, routes }, previous);
    } catch (error) {
      const fresh = granted?.fresh === true ? granted.cidrs : [];
      for (const { address } of fresh) await ipam?.client.freeIfOwnedBy(ident, address);
      throw error;
    }
  }

  #buildResult(config: CniConfig, granted: readonly Cidr[]): CniAttachmentResult {
    const { ipv6Mapping } = this.#context.hostDeps;
    return buildCniResultFromAllocator(config, granted, ipv6Mapping, this.#podFamilies);
  }

  /**
   * Returns the gateway for a pod, which is always one of the bridge's addresses. An address in the
   * pod's subnet is preferred. The fallback is the bridge's first address in the same IP family. If
   * the bridge has no address in that family, this method first tries to assign one to the bridge.
   */
  async #gatewayFor(address: Cidr, config: CniConfig, signal: AbortSignal): Promise<Ip> {
    const { ipam, attachments } = this.#context;
    const usesThirdPartyIpam = isThirdPartyIpam(config.ipam.type);
    const find = (): Cidr | undefined => {
      const all = this.#network.bridgeAddresses().filter(createIpFamilyFilter(address.address));
      const hostAddresses = all.filter((cidr) => !isLinkLocal(cidr));
      return hostAddresses.find((cidr) => cidrContains(address, cidr.address)) ?? hostAddresses[0];
    };
    let found = find();
    if (found === undefined && (!usesThirdPartyIpam || ipam !== null)) {
      // The first pods on a host often start concurrently. Serialise these requests so that the
      // bridge is assigned an address only once.
      found = await this.#queue.run(EXPOSE_KEY, async () => {
        const subnet = usesThirdPartyIpam ? null : getConfiguredSubnet(config);
        const wanted = subnet === null ? 'net:default' : `net:${formatCidr(subnet)}`;
        if (find() === undefined) await attachments.expose([wanted], { masquerade: true, signal });
        return find();
      });
    }
    if (found !== undefined) return found.address;
    const text = `no gateway: the bridge has no IPv${ipFamily(address.address)} address`;
    throw new CniError(
      CniErrorCode.failed,
      text,
      'set ipam.gateway or run "weave expose CIDR --closed"',
    );
  }

  /** Removes an attachment. Succeeds even if there is nothing to delete. */
  async #delete({ request, config, ident }: AttachmentRequest): Promise<void> {
    const { ipam, workloads } = this.#context;
    // Remove the interface first, because a released address may be reassigned immediately.
    if (request.plugin === 'weave-net') await this.#network.remove(ident);
    if (ipam === null || isThirdPartyIpam(config.ipam.type)) return;
    await ipam.client.release(ident);
    // Also release any address that is registered under the plain container ID, which is the key
    // that Weave Net 2 used. `weave attach` uses the same key, for an interface that stays.
    if (workloads.registry.getSpec(request.containerId) !== null) return;
    await ipam.client.release(request.containerId);
  }

  #check({ request, config, ident }: AttachmentRequest): void {
    const { ipam } = this.#context;
    const usesThirdPartyIpam = isThirdPartyIpam(config.ipam.type);
    if (
      !usesThirdPartyIpam &&
      (ipam?.client.lookup(ident, getConfiguredSubnet(config)) ?? []).length === 0
    ) {
      throw checkFailed("the pod's IP address is not allocated on this host");
    }
    if (request.plugin === 'weave-ipam') return;
    const present = this.#network.addresses(ident, request.netns, request.ifName);
    if (present === null)
      throw checkFailed(
        `pod interface ${request.ifName} is missing or not connected to the bridge`,
      );
    if (config.prevResult === undefined) {
      throw new CniError(
        CniErrorCode.invalidConfig,
        'prevResult: CHECK requires the result of the previous ADD',
      );
    }
    const wanted = addressesFromPrevResult(parsePrevResult(config.prevResult), request.ifName);
    const lost = wanted.find((address) => !present.includes(address));
    if (lost !== undefined)
      throw checkFailed(`pod interface ${request.ifName} has lost its address ${lost}`);
  }

  /**
   * Handles the CNI GC command. Removes all attachments that the runtime no longer lists as valid,
   * such as those left behind by a runtime crash.
   */
  async #garbageCollect(config: CniConfig): Promise<null> {
    const valid = config['cni.dev/valid-attachments'];
    if (valid === undefined) {
      const text = 'cni.dev/valid-attachments: GC requires the list of valid attachments';
      throw new CniError(CniErrorCode.invalidConfig, text);
    }
    const validIdents = new Set(
      valid.map(({ containerID, ifname }) =>
        formatCniAttachmentId(config.name, containerID, ifname),
      ),
    );
    await this.#removeAllExcept(validIdents, cniNetworkIdPrefix(config.name), false);
    return null;
  }

  /**
   * Releases the IP addresses of pods whose interface no longer exists. Call this after a reboot,
   * before serving new CNI requests.
   */
  async removeLostAttachments(): Promise<void> {
    await this.#removeAllExcept(new Set(), CNI_ATTACHMENT_ID_PREFIX, true);
  }

  async #removeAllExcept(
    validIdents: ReadonlySet<string>,
    prefix: string,
    keepsConnected: boolean,
  ): Promise<void> {
    const present = [
      ...this.#network.attachmentIdents(prefix),
      ...this.#listAllocatedIdents(prefix),
    ];
    const dead = new Set(present.filter((ident) => !validIdents.has(ident)));
    const removals = [...dead].map((ident) =>
      this.#queue.run(ident, async () => {
        // Check for the interface only once this task is running, because a concurrent ADD command
        // may have created the interface while the task was queued.
        const isKept = keepsConnected && this.#network.findMissingIdents([ident]).length === 0;
        if (!isKept) await this.#removeAttachment(ident);
      }),
    );
    await Promise.all(removals);
  }

  /**
   * Returns the IP addresses that the router's allocator assigned to a pod interface. The list is
   * empty if the pod uses a third-party IPAM plugin.
   */
  addressesOf(ident: string): readonly Ip[] {
    const { ipam, hostDeps } = this.#context;
    const all = hostDeps.ipv6Mapping.withDerived(ipam?.client.lookup(ident, null) ?? []);
    return all
      .map(({ address }) => address)
      .filter((ip) => this.#podFamilies.includes(ipFamily(ip)));
  }

  /**
   * Returns the IDs of the CNI attachments that still have an allocated IP address, but whose veth
   * interface no longer exists on the host.
   */
  lostAttachments(): readonly string[] {
    return this.#network.findMissingIdents(this.#listAllocatedIdents(CNI_ATTACHMENT_ID_PREFIX));
  }

  #listAllocatedIdents(prefix: string): string[] {
    const held = this.#context.ipam?.client.list() ?? [];
    return held.map(({ ident }) => ident).filter((ident) => ident.startsWith(prefix));
  }

  /** Removes a pod's interface and releases its address. */
  async discardAttachment(ident: string): Promise<void> {
    await this.#queue.run(ident, () => this.#removeAttachment(ident));
  }

  async #removeAttachment(ident: string): Promise<void> {
    await this.#network.remove(ident);
    await this.#context.ipam?.client.release(ident);
    this.counters.collected += 1;
    announce(this, 'collected');
  }

  #status(): null {
    if (!this.#context.isReady()) {
      throw new CniError(
        CniErrorCode.notAvailable,
        'the router is starting',
        'try again in a moment',
      );
    }
    // This call only checks that the bridge exists. It throws if the bridge is missing, because
    // pods cannot be attached without it.
    this.#network.bridgeAddresses();
    return null;
  }

  /**
   * Logs a warning about an unknown field in the CNI configuration. Each field is logged only once,
   * because the same configuration is sent for every pod.
   */
  #logIgnoredField(field: string): void {
    if (this.#loggedIgnoredFields.has(field) || this.#loggedIgnoredFields.size >= MAX_LOGGED_FIELDS)
      return;
    this.#loggedIgnoredFields.add(field);
    this.#context.env.log.warn('ignoring unknown field in CNI configuration', { field });
  }

  get #podFamilies(): readonly Family[] {
    return this.#context.kubernetes?.podFamilies ?? FAMILIES;
  }

  #requireAllocator(): AddressService {
    const { ipam } = this.#context;
    if (ipam !== null) return ipam;
    throw new CniError(
      CniErrorCode.invalidConfig,
      "the router's IP allocator is disabled",
      'start the router with --ipalloc-range, or set ipam.type to another plugin',
    );
  }
}

const checkFailed = (text: string): CniError =>
  new CniError(CniErrorCode.checkFailed, text, 'delete the pod, so that the runtime recreates it');

const toStoredRoute = ({ destination, gateway }: PlannedRoute) => ({
  destination: formatCidr(destination),
  gateway,
});
