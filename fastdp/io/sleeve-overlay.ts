/**
 * The main thread's end of the data plane: an Overlay whose calls become commands to its thread,
 * and whose events come from there. It also detects a thread that hangs or ends.
 */
import { WeaveError } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';
import type { Mac } from '../../core/mac.js';
import type { GroupMessage, GroupQuestion } from '../../core/multicast-group.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import type {
  ForwardingTables,
  Overlay,
  OverlayEvent,
  OverlayPeering,
  PairKey,
} from '../../mesh/overlay.js';
import { EventFd } from '../../sys/eventfd.js';
import type { HeardMac } from '../lane-macs.js';
import { LATE_MS } from '../link/round-trip-meter.js';
import { DataPlaneThread } from './data-plane-thread.js';
import type { Command, DeviceEvent, Report, SleeveOptions, SleeveStatus } from './messages.js';
import { type OffloadName, PASSED } from './offloads.js';

/** A healthy loop answers within milliseconds; beyond this it hangs. */
const STATUS_TIMEOUT_MS = 3000;
/** The loop notices `close` at its next round; beyond this it is ended by force. */
const CLOSE_TIMEOUT_MS = 2000;
/** A thread takes some hundred milliseconds to load. */
const LOADED_POLL_MS = 5;
/** Requests of status that wait at the same time. */
const MAX_STATUS_REQUESTS = 64;

interface StatusRequest {
  readonly resolve: (status: SleeveStatus) => void;
  readonly reject: (error: Error) => void;
  readonly timer: NodeJS.Timeout;
}

type ReadyReport = Extract<Report, { type: 'ready' }>;

export class SleeveOverlay implements Overlay {
  readonly name = 'sleeve';
  onEvent: (event: OverlayEvent) => void = () => {};
  /** State of device and thread; see DeviceEvent for how the owner has to react. */
  onDeviceEvent: (event: DeviceEvent) => void = () => {};
  /** What workloads here say about multicast groups to which they listen. */
  onGroupMessage: (message: GroupMessage) => void = () => {};
  /** Of a lane: for `hear` of the first data plane. */
  onHeard: (heard: HeardMac) => void = () => {};
  /** Of the first data plane: those beside it, which it counts, watches and closes with itself. */
  lanes: readonly SleeveOverlay[] = [];
  /** Stays when the thread has ended, so that sums never decrease. */
  #lastStatus: SleeveStatus | null = null;
  readonly #log: Logger;
  readonly #thread: DataPlaneThread;
  readonly #wake = EventFd.create();
  /** BOUNDED by MAX_STATUS_REQUESTS; each is answered or times out. */
  readonly #statusRequests = new Map<number, StatusRequest>();
  /** BOUNDED by the requests of the API; each is answered or times out. */
  readonly #pings = new Map<number, (result: number | 'lost' | 'no-neighbour') => void>();
  #nextRequestId = 1;
  #ready: ReadyReport | null = null;
  #state: 'starting' | 'running' | 'closing' | 'ended' = 'starting';
  /** Neighbour that last lost datagrams that went as one message; null: none so far. */
  #groupLoser: PeerName | null = null;
  #sendsSingly = false;
  /** Why the thread ended, for the error of later calls. */
  #endText = 'it was closed';
  #settleStart: { resolve: () => void; reject: (error: Error) => void } | null = null;

  private constructor(options: SleeveOptions, log: Logger) {
    this.#log = log;
    this.#thread = new DataPlaneThread(options, {
      wake: this.#wake,
      onReport: (report) => this.#handleReport(report),
      onExit: (text) => this.#handleExit(text),
    });
  }

  /**
   * Opens device and sockets in a new thread.
   * @param modules.openAfter the thread starts at once, but opens them only when this resolves. A
   *   function is called when the thread has loaded everything and would open them.
   * @throws {WeaveError} `udp-port-in-use`, or an errno name with a sentence for the user, e.g.
   *   that /dev/net/tun is missing. Nothing stays open then.
   */
  static async start(
    options: SleeveOptions,
    modules: { readonly log: Logger; readonly openAfter?: Promise<void> | (() => Promise<void>) },
  ): Promise<SleeveOverlay> {
    const overlay = new SleeveOverlay(options, modules.log);
    const started = new Promise<void>((resolve, reject) => {
      overlay.#settleStart = { resolve, reject };
    });
    const { openAfter = Promise.resolve() } = modules;
    const awaited = typeof openAfter === 'function' ? overlay.#whenLoaded(openAfter) : openAfter;
    const allowed = awaited.then(
      () => overlay.#thread.gate.open(),
      (error: unknown) => {
        overlay.#thread.gate.cancel();
        throw error;
      },
    );
    try {
      await Promise.all([allowed, started]);
      return overlay;
    } catch (error) {
      overlay.#closeThread();
      throw error;
    }
  }

  /** A thread that fails while it loads ends the start by itself; `next` is not called then. */
  async #whenLoaded(next: () => Promise<void>): Promise<void> {
    while (!this.#thread.gate.arrived) {
      if (this.#state !== 'starting') throw this.#endedError();
      await new Promise((resolve) => setTimeout(resolve, LOADED_POLL_MS));
    }
    await next();
  }

  /** Name of the TAP device. */
  get tapName(): string {
    return this.#ready?.tapName ?? '';
  }

  /** UDP port bound. */
  get port(): number {
    return this.#ready?.port ?? 0;
  }

  /** Whether all offloads have been tested and work; one that is switched off was not tested. */
  get hasPassedTest(): boolean {
    const tested = this.#ready?.offloads ?? [];
    return tested.length > 0 && tested.every(({ enabled, reason }) => enabled && reason === PASSED);
  }

  get failedOffloads(): readonly OffloadName[] {
    return (this.#ready?.offloads ?? []).flatMap(({ name, failed }) => (failed ? name : []));
  }

  /** Which library seals, e.g. `libsodium.so.23`. */
  get cryptoLibrary(): string {
    return this.#ready?.cryptoLibrary ?? '';
  }

  prepare(peering: OverlayPeering): void {
    this.#send({ type: 'prepare', peering });
    peering.sessionKey?.fill(0);
  }

  confirm(connId: number): void {
    this.#send({ type: 'confirm', connId });
  }

  handleControl(connId: number, subTag: number, data: Uint8Array): void {
    this.#send({ type: 'control', connId, subTag, data });
  }

  renewKey(connId: number, epoch: number, key: Uint8Array): void {
    this.#send({ type: 'renew-key', connId, epoch, key });
    key.fill(0);
  }

  useNewKey(connId: number): void {
    this.#send({ type: 'use-new-key', connId });
  }

  testPath(connId: number): void {
    this.#send({ type: 'test-path', connId });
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

  setPairMtu(peer: PeerName, mtu: number): void {
    this.#send({ type: 'pair-mtu', peer, mtu });
  }

  setBranches(source: PeerName, branches: ReadonlyMap<PeerName, PeerName>): void {
    this.#send({ type: 'branches', source, branches });
  }

  forgetPeer(peer: PeerName): void {
    this.#send({ type: 'forget-peer', peer });
  }

  /** Asks workloads here to which multicast groups they listen. */
  askGroups(question: GroupQuestion): void {
    this.#send({ type: 'ask-groups', question });
  }

  /** @param macs addresses of the groups that another host needs; null: it needs everything */
  setGroups(host: PeerName, macs: readonly Mac[] | null): void {
    this.#send({ type: 'groups', host, macs });
  }

  /** @param isWanted whether workloads here get the IGMP and MLD reports of all others */
  hearReports(isWanted: boolean): void {
    this.#send({ type: 'hear-reports', isWanted });
  }

  /** From now on the kernel forwards frames by itself, and leaves some to us. */
  useKernel(addressesFd: number): void {
    this.#send({ type: 'use-kernel', addressesFd });
  }

  /** To be called before workloads reach the TAP device again, which could speak for the kernel. */
  leaveKernel(): void {
    this.#send({ type: 'leave-kernel' });
  }

  hear(heard: HeardMac): void {
    this.#send({ type: 'heard', heard });
  }

  /** Of a lane: it is its turn to open a queue of the new TAP device. */
  reopenTap(): void {
    this.#send({ type: 'reopen-tap' });
  }

  /** @throws {WeaveError} `data-plane-stuck` or `data-plane-ended`. */
  async status(): Promise<SleeveStatus> {
    const ofLanes = this.lanes.map(async (lane) => {
      lane.#lastStatus = await lane.#ownStatus().catch(() => lane.#lastStatus);
      return lane.#lastStatus ?? [];
    });
    const [own, others] = await Promise.all([this.#ownStatus(), Promise.all(ofLanes)]);
    return others.flat().reduce(sumStatus, own);
  }

  #ownStatus(): Promise<SleeveStatus> {
    if (this.#state !== 'running') return Promise.reject(this.#endedError());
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
   * Measures the way to a neighbour once.
   * @param frameBytes Ethernet header included; the frame is not fragmented.
   * @returns milliseconds, or why there are none.
   * @throws {WeaveError} `data-plane-ended`
   */
  ping(peer: PeerName, frameBytes: number): Promise<number | 'lost' | 'no-neighbour'> {
    if (this.#state !== 'running') return Promise.reject(this.#endedError());
    const requestId = this.#nextRequestId++;
    return new Promise((resolve) => {
      const timer = setTimeout(() => this.#takePong(requestId, 'lost'), LATE_MS);
      this.#pings.set(requestId, (result) => {
        clearTimeout(timer);
        resolve(result);
      });
      this.#send({ type: 'ping', requestId, peer, frameBytes });
    });
  }

  #takePong(requestId: number, result: number | 'lost' | 'no-neighbour'): void {
    const resolve = this.#pings.get(requestId);
    this.#pings.delete(requestId);
    resolve?.(result);
  }

  /** Since the loop began its last round: below a second unless it hangs. */
  loopAgeMs(): number {
    if (this.#state !== 'running') return Number.POSITIVE_INFINITY;
    const running = [this, ...this.lanes].filter((plane) => plane.#state === 'running');
    return Math.max(...running.map((plane) => plane.#thread.ageMs()));
  }

  /** Ends the thread and closes device and sockets. Resolves when that is done. */
  async close(): Promise<void> {
    if (this.#state === 'running') this.#closeThread();
    await Promise.all([this.#thread.exited, ...this.lanes.map((lane) => lane.close())]);
  }

  #closeThread(): void {
    this.#state = 'closing';
    const thread = this.#thread;
    thread.gate.cancel();
    thread.send({ type: 'close' });
    const timer = setTimeout(() => void thread.terminate(), CLOSE_TIMEOUT_MS);
    void thread.exited.then(() => clearTimeout(timer));
  }

  #send(command: Command): void {
    if (this.#state === 'running') this.#thread.send(command);
  }

  #handleReport(report: Report): void {
    switch (report.type) {
      case 'ready':
        this.#ready = report;
        if (this.#state !== 'starting') return;
        this.#state = 'running';
        this.#settleStart?.resolve();
        return;
      case 'start-failed':
        this.#settleStart?.reject(new WeaveError(report.code, report.text));
        return;
      case 'event':
        // After `close` the owner gets no events.
        if (this.#state === 'running') this.onEvent(report.event);
        return;
      case 'device':
        if (this.#state !== 'running') return;
        if (report.event.type === 'tap-opened') this.lanes[0]?.reopenTap();
        this.onDeviceEvent(report.event);
        return;
      case 'heard':
        this.onHeard(report.heard);
        return;
      case 'group-message':
        if (this.#state === 'running') this.onGroupMessage(report.message);
        return;
      case 'groups-lost':
        this.#handleLostGroups(report.peer);
        return;
      case 'status':
        this.#takeRequest(report.requestId)?.resolve(report.status);
        return;
      case 'pong':
        this.#takePong(report.requestId, report.roundTripMs ?? 'no-neighbour');
        return;
      case 'log':
        this.#log[report.level](report.text, report.fields);
    }
  }

  /**
   * With one neighbour it may be the way to it, or its network card. With a second one it is the
   * way out of this host.
   */
  #handleLostGroups(peer: PeerName): void {
    if (this.#sendsSingly) return;
    const reason = 'datagrams that the kernel or the network card has to cut get lost';
    this.#log.warn(`${reason}; sending them one by one`, { peer: formatPeerName(peer) });
    this.#sendsSingly = this.#groupLoser !== null && this.#groupLoser !== peer;
    this.#groupLoser = peer;
    this.#send({ type: 'send-singly', peer: this.#sendsSingly ? null : peer, reason });
  }

  #takeRequest(requestId: number): StatusRequest | undefined {
    const request = this.#statusRequests.get(requestId);
    this.#statusRequests.delete(requestId);
    clearTimeout(request?.timer);
    return request;
  }

  /** @param text why the thread ended, or null if nothing went wrong. */
  #handleExit(text: string | null): void {
    this.#wake.close();
    const before = this.#state;
    if (before === 'ended') return;
    this.#state = 'ended';
    this.#endText = text ?? this.#endText;
    this.#settleStart?.reject(new WeaveError('data-plane-ended', this.#endText));
    for (const requestId of [...this.#statusRequests.keys()]) {
      this.#takeRequest(requestId)?.reject(this.#endedError());
    }
    if (before !== 'running') return;
    this.#endText = text ?? 'its thread ended unexpectedly';
    this.onDeviceEvent({ type: 'loop-ended', text: this.#endText });
  }

  #endedError(): WeaveError {
    return new WeaveError('data-plane-ended', `the data plane is not running: ${this.#endText}`);
  }
}

function stuckError(): WeaveError {
  return new WeaveError('data-plane-stuck', 'the data plane does not respond');
}

/** Adds the counters of a lane to the status of the first data plane. */
function sumStatus(sum: SleeveStatus, lane: SleeveStatus): SleeveStatus {
  const traffic = new Map(sum.traffic.map((each) => [each.peer, each]));
  for (const each of lane.traffic) {
    const before = traffic.get(each.peer);
    if (before !== undefined) traffic.set(each.peer, { ...add(before, each), peer: each.peer });
  }
  return {
    ...add(sum, lane),
    traffic: [...traffic.values()],
    drops: add(sum.drops, lane.drops),
    io: add(sum.io, lane.io),
  };
}

/** Fields that aren't numbers are those of `a`. */
function add<T extends object>(a: T, b: T): T {
  const sums = Object.entries(a).map(([name, value]) => [
    name,
    typeof value === 'number' ? value + (b[name as keyof T] as number) : value,
  ]);
  return Object.fromEntries(sums) as T;
}
