/**
 * The main thread's interface to the data plane. Implements Overlay by sending commands to the data
 * plane thread and relaying its events, and detects when that thread hangs or exits.
 */

import { setTimeout as delay } from 'node:timers/promises';
import { WeaveError } from '../../lib/core/errors.ts';
import type { Endpoint, Ip } from '../../lib/core/ip.ts';
import type { Logger } from '../../lib/core/log.ts';
import type { Mac } from '../../lib/core/mac.ts';
import type {
  MulticastMembershipQuery,
  MulticastSnoopingEvent,
} from '../../lib/core/multicast-group.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { EventFd } from '../../lib/sys/eventfd.ts';
import type {
  ForwardingTables,
  LinkTraffic,
  OverlayTransport,
  PairKey,
  TransportConnectionParams,
  TransportEvent,
} from '../../mesh/transport/overlay-transport.ts';
import {
  type AddressGuardTable,
  type AddressRefusalSink,
  RefusalRateLimiter,
} from '../address-guard.ts';
import type { GateSettings } from '../gate/gate-table.ts';
import type { GateRefusalSink } from '../gate/worker-gate.ts';
import { combineFrameLoss } from '../link/frame-loss-meter.ts';
import { PROBE_REPLY_TIMEOUT_MS } from '../link/rtt-prober.ts';
import type { PublishedPortTable } from '../published-port-guard.ts';
import type { ObservedMac } from '../shared-mac-table-reader.ts';
import { DataPlaneThread } from './data-plane-thread.ts';
import type { OffloadName } from './offload-state-tracker.ts';
import type {
  DataPlaneCommand,
  DataPlaneDeviceEvent,
  DataPlaneThreadMessage,
  DataPlaneThreadOptions,
  SleeveStatus,
} from './thread-messages.ts';

/** Timeout for a status request. A healthy loop responds within milliseconds. */
const STATUS_TIMEOUT_MS = 3000;
/** How long to wait for the thread to handle `close` before terminating it. */
const CLOSE_TIMEOUT_MS = 2000;
/**
 * How often to check during startup whether the data plane thread has loaded its modules. Loading
 * takes a few hundred milliseconds.
 */
const LOADED_POLL_MS = 5;
/** Maximum number of outstanding status requests. */
const MAX_STATUS_REQUESTS = 64;

interface StatusRequest {
  readonly resolve: (status: SleeveStatus) => void;
  readonly reject: (error: Error) => void;
  readonly timer: NodeJS.Timeout;
}

type ReadyReport = Extract<DataPlaneThreadMessage, { type: 'ready' }>;

export class SleeveTransport implements OverlayTransport {
  readonly name = 'sleeve';
  onEvent: (event: TransportEvent) => void = () => {};
  /** Called when the state of the TAP device or the thread changes. See DataPlaneDeviceEvent. */
  onDeviceEvent: (event: DataPlaneDeviceEvent) => void = () => {};
  /**
   * Called at most once per second and peer for a frame whose source address that peer may not use.
   */
  onAddressRefused: AddressRefusalSink = () => {};
  /** Called for up to 50 packets per second and thread that the worker gate has refused. */
  onWorkerRefused: GateRefusalSink = () => {};
  /** Called for each IGMP or MLD event snooped from local workloads. */
  onSnoopingEvent: (message: MulticastSnoopingEvent) => void = () => {};
  /** Called when a lane sees a source MAC address that the primary thread should learn. */
  onMacObserved: (heard: ObservedMac) => void = () => {};
  /** The lanes. The primary data plane includes them in its status, liveness check and shutdown. */
  lanes: readonly SleeveTransport[] = [];
  /**
   * The last status of a lane. It is kept after the thread exits, so that summed counters never
   * decrease.
   */
  #lastStatus: SleeveStatus | null = null;
  readonly #refusalLimiter = new RefusalRateLimiter();
  readonly #log: Logger;
  readonly #thread: DataPlaneThread;
  readonly #wakeEventFd = EventFd.create();
  /** Status requests that are waiting for a reply. Holds at most MAX_STATUS_REQUESTS entries. */
  readonly #statusRequests = new Map<number, StatusRequest>();
  /** Callbacks for pings that are waiting for a reply, keyed by request ID. */
  readonly #pendingPings = new Map<number, (result: number | 'lost' | 'no-neighbour') => void>();
  #nextRequestId = 1;
  #readyReport: ReadyReport | null = null;
  #state: 'starting' | 'running' | 'closing' | 'ended' = 'starting';
  /**
   * The neighbour whose link was most recently found to be losing UDP GSO batches. It is null if no
   * such loss has been detected.
   */
  #lastGsoLossPeer: PeerName | null = null;
  #isGsoDisabled = false;
  /** The reason the thread exited, used in errors from later calls. */
  #exitReason = 'it was shut down';
  #isFrozen = false;
  /** Settles when the thread has opened its devices or has failed to start. */
  readonly #started = Promise.withResolvers<void>();

  /**
   * Starts the data plane thread, which loads its code and then waits for `open`. Commands that are
   * sent in the meantime are queued. The caller must call `close`, even if it never calls `open`.
   */
  constructor(options: DataPlaneThreadOptions, log: Logger) {
    this.#log = log;
    // The thread may fail before `waitUntilLoaded` or `open` awaits this promise.
    this.#started.promise.catch(() => {});
    this.#thread = new DataPlaneThread(options, {
      wakeEventFd: this.#wakeEventFd,
      onReport: (report) => this.#handleReport(report),
      onExit: (text) => this.#handleExit(text),
    });
  }

  /**
   * Waits until the thread has loaded its code and finished its self-tests.
   * @throws {WeaveError} If the thread exits first.
   */
  async waitUntilLoaded(): Promise<void> {
    while (!this.#thread.startBarrier.hasWorkerArrived) {
      if (this.#state !== 'starting') return await this.#started.promise;
      await delay(LOADED_POLL_MS);
    }
  }

  /**
   * Makes the thread open the TAP device and the sockets, and start forwarding.
   * @throws {WeaveError} `udp-port-in-use`, or an errno name with a user-facing message, for
   *   example if /dev/net/tun is missing. Nothing is left open on failure.
   */
  async open(): Promise<void> {
    if (this.#state === 'starting') this.#thread.startBarrier.open();
    try {
      await this.#started.promise;
    } catch (error) {
      await this.close();
      throw error;
    }
  }

  /**
   * Disconnects all data plane threads from the control plane. They keep forwarding with their
   * current keys and routes until `close` is called, but their commands and events are discarded.
   */
  freeze(): void {
    for (const plane of [this, ...this.lanes]) plane.#isFrozen = true;
  }

  /** Name of the TAP device. */
  get tapName(): string {
    return this.#readyReport?.tapName ?? '';
  }

  /** The bound UDP port. */
  get port(): number {
    return this.#readyReport?.port ?? 0;
  }

  get failedOffloads(): readonly OffloadName[] {
    return (this.#readyReport?.offloads ?? []).flatMap(({ name, failed }) => (failed ? name : []));
  }

  /** Names of the crypto libraries in use, such as `sodium-native`. */
  get cryptoLibrary(): string {
    return this.#readyReport?.cryptoLibrary ?? '';
  }

  prepare(peering: TransportConnectionParams): void {
    this.#send({ type: 'prepare', peering });
    peering.sessionKey?.fill(0);
  }

  confirm(connId: number): void {
    this.#send({ type: 'confirm', connId });
  }

  handleControl(connId: number, subTag: number, data: Uint8Array): void {
    this.#send({ type: 'control', connId, subTag, data });
  }

  handleDatagram(connId: number, datagram: Uint8Array): void {
    this.#send({ type: 'datagram', connId, datagram });
  }

  renewKey(connId: number, epoch: number, key: Uint8Array): void {
    this.#send({ type: 'renew-key', connId, epoch, key });
    key.fill(0);
  }

  useNewKey(connId: number): void {
    this.#send({ type: 'use-new-key', connId });
  }

  noteTraffic(connId: number, traffic: LinkTraffic): void {
    this.#send({ type: 'traffic', connId, traffic });
  }

  suspend(connId: number, durationMs: number): void {
    this.#send({ type: 'suspend', connId, durationMs });
  }

  forceTcp(connId: number): void {
    this.#send({ type: 'force-tcp', connId });
  }

  setEndpoints(connId: number, endpoints: readonly Endpoint[]): void {
    this.#send({ type: 'endpoints', connId, endpoints });
  }

  testPath(connId: number, isTcpLost = false): void {
    this.#send({ type: 'test-path', connId, isTcpLost });
  }

  stop(connId: number): void {
    this.#send({ type: 'stop', connId });
  }

  setForwarding(tables: ForwardingTables): void {
    this.#send({ type: 'forwarding', tables });
  }

  setPairKey(peer: PeerName, key: PairKey): void {
    this.#send({ type: 'pair-key', peer, key });
  }

  /** Tells all data plane threads the bridge's MTU. Call this after they have been opened. */
  setWorkloadMtu(mtu: number): void {
    for (const plane of [this, ...this.lanes]) plane.#send({ type: 'workload-mtu', mtu });
  }

  /**
   * Gives all data plane threads the table, even before they are opened. Commands run in order, so
   * the table applies to the first frame of every connection that is confirmed after this call.
   */
  setAddressGuard(table: AddressGuardTable | null): void {
    for (const plane of [this, ...this.lanes]) plane.#send({ type: 'address-guard', table });
  }

  /** Like `setAddressGuard`, for the published ports. */
  setPublishedPorts(table: PublishedPortTable | null): void {
    for (const plane of [this, ...this.lanes]) plane.#send({ type: 'published-ports', table });
  }

  /** Like `setAddressGuard`, for the worker gate. */
  setWorkerGate(gate: GateSettings | null): void {
    for (const plane of [this, ...this.lanes]) plane.#send({ type: 'worker-gate', gate });
  }

  /** Calls `onAddressRefused`, unless another thread has just reported the same peer. */
  reportRefusedAddress(peer: PeerName, address: Ip): void {
    if (this.#refusalLimiter.allows(peer, performance.now())) this.onAddressRefused(peer, address);
  }

  setPairMtu(peer: PeerName, mtu: number): void {
    this.#send({ type: 'pair-mtu', peer, mtu });
  }

  setBranches(source: PeerName, branches: ReadonlyMap<PeerName, PeerName>): void {
    this.#send({ type: 'branches', source, branches });
  }

  setStreamAliases(aliases: readonly number[]): void {
    this.#send({ type: 'stream-aliases', aliases });
  }

  sendStreamDatagram(to: Endpoint, datagram: Uint8Array): void {
    this.#send({ type: 'stream-datagram', to, datagram });
  }

  forgetPeer(peer: PeerName): void {
    this.#send({ type: 'forget-peer', peer });
  }

  /** Sends an IGMP or MLD query to local workloads. */
  sendMulticastQuery(question: MulticastMembershipQuery): void {
    this.#send({ type: 'ask-groups', question });
  }

  /**
   * Sets the multicast groups that a remote host subscribes to, identified by their MAC addresses.
   * If `macs` is null, the host receives all groups.
   */
  setGroups(host: PeerName, macs: readonly Mac[] | null): void {
    this.#send({ type: 'groups', host, macs });
  }

  /** Sets whether IGMP and MLD reports from other hosts are delivered to local workloads. */
  setReportDelivery(isWanted: boolean): void {
    this.#send({ type: 'hear-reports', isWanted });
  }

  /**
   * Enables the kernel fast path. If the fast path cannot forward a frame, it passes the frame to
   * the user-space data plane.
   */
  mirrorMacsToKernel(addressesFd: number): void {
    this.#send({ type: 'use-kernel', addressesFd });
  }

  /**
   * Tells the data plane that the kernel fast path is no longer in use. Call this before adding the
   * TAP device to the bridge. Otherwise a workload could forge frames that appear to come from the
   * fast path's eBPF program.
   */
  stopMirroringMacs(): void {
    this.#send({ type: 'leave-kernel' });
  }

  learnMacFromLane(heard: ObservedMac): void {
    this.#send({ type: 'heard', heard });
  }

  /** Makes a lane open its queue on the recreated TAP device. */
  reopenTap(): void {
    this.#send({ type: 'reopen-tap' });
  }

  /**
   * Returns the data plane status, with counters summed over all data plane threads.
   * @throws {WeaveError} `data-plane-stuck` or `data-plane-ended`.
   */
  async status(): Promise<SleeveStatus> {
    const laneStatuses = this.lanes.map(async (lane) => {
      lane.#lastStatus = await lane.#threadStatus().catch(() => lane.#lastStatus);
      return lane.#lastStatus ?? [];
    });
    const [own, others] = await Promise.all([this.#threadStatus(), Promise.all(laneStatuses)]);
    return others.flat().reduce(sumStatus, own);
  }

  #threadStatus(): Promise<SleeveStatus> {
    if (this.#state !== 'running') return Promise.reject(this.#createExitError());
    if (this.#statusRequests.size >= MAX_STATUS_REQUESTS) return Promise.reject(stuckError());
    const requestId = this.#nextRequestId++;
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        this.#statusRequests.delete(requestId);
        reject(stuckError());
      }, STATUS_TIMEOUT_MS);
      timer.unref();
      this.#statusRequests.set(requestId, { resolve, reject, timer });
      this.#send({ type: 'status', requestId });
    });
  }

  /**
   * Sends one unfragmented probe to a neighbour. Resolves to the RTT in milliseconds, `lost` or
   * `no-neighbour`.
   * @param frameBytes Probe size, including the Ethernet header.
   * @throws {WeaveError} `data-plane-ended`
   */
  ping(peer: PeerName, frameBytes: number): Promise<number | 'lost' | 'no-neighbour'> {
    if (this.#state !== 'running') return Promise.reject(this.#createExitError());
    const requestId = this.#nextRequestId++;
    return new Promise((resolve) => {
      const timer = setTimeout(() => this.#resolvePing(requestId, 'lost'), PROBE_REPLY_TIMEOUT_MS);
      this.#pendingPings.set(requestId, (result) => {
        clearTimeout(timer);
        resolve(result);
      });
      this.#send({ type: 'ping', requestId, peer, frameBytes });
    });
  }

  #resolvePing(requestId: number, result: number | 'lost' | 'no-neighbour'): void {
    const resolve = this.#pendingPings.get(requestId);
    this.#pendingPings.delete(requestId);
    resolve?.(result);
  }

  /**
   * Measures how long ago each data plane thread started its latest loop iteration, and returns the
   * maximum. The result is under a second unless a thread has hung.
   */
  loopAgeMs(): number {
    if (this.#state !== 'running') return Number.POSITIVE_INFINITY;
    const running = [this, ...this.lanes].filter((plane) => plane.#state === 'running');
    return Math.max(...running.map((plane) => plane.#thread.loopAgeMs()));
  }

  /** Stops all data plane threads, and resolves once the TAP device and sockets are closed. */
  async close(): Promise<void> {
    if (this.#isActive) this.#closeThread();
    await Promise.all([this.#thread.exited, ...this.lanes.map((lane) => lane.close())]);
  }

  get #isActive(): boolean {
    return this.#state === 'starting' || this.#state === 'running';
  }

  #closeThread(): void {
    this.#state = 'closing';
    // A thread that is still loading may be terminated before it can report the cancellation.
    this.#started.reject(new WeaveError('start-cancelled', 'the data plane was closed'));
    const thread = this.#thread;
    thread.startBarrier.cancel();
    thread.send({ type: 'close' });
    const timer = setTimeout(() => void thread.terminate(), CLOSE_TIMEOUT_MS);
    void thread.exited.then(() => clearTimeout(timer));
  }

  #send(command: DataPlaneCommand): void {
    if (this.#isActive && !this.#isFrozen) this.#thread.send(command);
  }

  #handleReport(report: DataPlaneThreadMessage): void {
    if (this.#isFrozen) return;
    switch (report.type) {
      case 'ready':
        this.#readyReport = report;
        if (this.#state !== 'starting') return;
        this.#state = 'running';
        this.#started.resolve();
        return;
      case 'start-failed':
        this.#started.reject(new WeaveError(report.code, report.text));
        return;
      case 'event':
        // Do not deliver events after `close`.
        if (this.#state === 'running') this.onEvent(report.event);
        return;
      case 'device':
        if (this.#state !== 'running') return;
        if (report.event.type === 'tap-opened') this.lanes[0]?.reopenTap();
        this.onDeviceEvent(report.event);
        return;
      case 'heard':
        this.onMacObserved(report.heard);
        return;
      case 'address-refused':
        this.reportRefusedAddress(report.peer, report.address);
        return;
      case 'worker-refused':
        this.onWorkerRefused(report.packet);
        return;
      case 'group-message':
        if (this.#state === 'running') this.onSnoopingEvent(report.message);
        return;
      case 'groups-lost':
        this.#handleGsoLoss(report.peer);
        return;
      case 'status':
        this.#takeStatusRequest(report.requestId)?.resolve({
          ...report.status,
          drops: { ...report.status.drops, 'tcp-backlog': this.#thread.tcpBacklogDrops },
        });
        return;
      case 'pong':
        this.#resolvePing(report.requestId, report.roundTripMs ?? 'no-neighbour');
        return;
      case 'log':
        this.#log[report.level](report.text, report.fields);
    }
  }

  /**
   * Disables UDP GSO for a neighbour that is not receiving this host's GSO batches. The fault may
   * be in that neighbour's NIC or in the network path to it. If a second neighbour is affected, the
   * fault is probably local, so UDP GSO is disabled for all peers.
   */
  #handleGsoLoss(peer: PeerName): void {
    if (this.#isGsoDisabled) return;
    const reason = 'datagrams sent with UDP segmentation offload are being lost';
    this.#log.warn(
      'datagrams sent with UDP segmentation offload are being lost; sending them individually',
      { peer: formatPeerName(peer) },
    );
    this.#isGsoDisabled = this.#lastGsoLossPeer !== null && this.#lastGsoLossPeer !== peer;
    this.#lastGsoLossPeer = peer;
    this.#send({ type: 'send-singly', peer: this.#isGsoDisabled ? null : peer, reason });
  }

  #takeStatusRequest(requestId: number): StatusRequest | undefined {
    const request = this.#statusRequests.get(requestId);
    this.#statusRequests.delete(requestId);
    clearTimeout(request?.timer);
    return request;
  }

  /** Handles the thread's exit. `text` is the error message, or null on a clean exit. */
  #handleExit(text: string | null): void {
    this.#wakeEventFd.close();
    const before = this.#state;
    if (before === 'ended') return;
    this.#state = 'ended';
    this.#exitReason = text ?? this.#exitReason;
    this.#started.reject(new WeaveError('data-plane-ended', this.#exitReason));
    for (const requestId of [...this.#statusRequests.keys()]) {
      this.#takeStatusRequest(requestId)?.reject(this.#createExitError());
    }
    if (before !== 'running' || this.#isFrozen) return;
    this.#exitReason = text ?? 'the data plane thread exited unexpectedly';
    this.onDeviceEvent({ type: 'loop-ended', text: this.#exitReason });
  }

  #createExitError(): WeaveError {
    return new WeaveError('data-plane-ended', `the data plane is not running: ${this.#exitReason}`);
  }
}

function stuckError(): WeaveError {
  return new WeaveError('data-plane-stuck', 'the data plane is not responding');
}

/** Adds the counters of a lane to the status of the primary thread. */
function sumStatus(sum: SleeveStatus, lane: SleeveStatus): SleeveStatus {
  const traffic = new Map(sum.traffic.map((each) => [each.peer, each]));
  for (const each of lane.traffic) {
    const before = traffic.get(each.peer);
    if (before !== undefined) traffic.set(each.peer, { ...add(before, each), peer: each.peer });
  }
  const laneLoss = new Map(lane.links.map(({ peer, frameLoss }) => [peer, frameLoss]));
  const links = sum.links.map((link) => {
    const [own, other] = [link.frameLoss, laneLoss.get(link.peer)];
    if (other === undefined) return link;
    return { ...link, frameLoss: own === undefined ? other : combineFrameLoss(own, other) };
  });
  return {
    ...add(sum, lane),
    links,
    traffic: [...traffic.values()],
    drops: add(sum.drops, lane.drops),
    io: add(sum.io, lane.io),
  };
}

/** Sums the numeric fields of two objects. Other fields are taken from `a`. */
function add<T extends object>(a: T, b: T): T {
  const sums = Object.entries(a).map(([name, value]) => [
    name,
    typeof value === 'number' ? value + (b[name as keyof T] as number) : value,
  ]);
  return Object.fromEntries(sums) as T;
}
