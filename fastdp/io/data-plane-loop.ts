/**
 * The loop of the data plane's thread. Each round waits for the device, sockets, commands or a
 * timer, then processes a burst of frames, a burst of datagrams, timers and events. Bursts are
 * bounded, so that neither direction starves the other, nor the timers. Errors inside a round are
 * counted and logged, and the next round begins.
 */

import { performance } from 'node:perf_hooks';
import type { AeadCiphers, Secretbox } from '../../core/crypto/datagram-ciphers.js';
import { errorCode, errorText } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { TokenBucket } from '../../core/rate-limit.js';
import type { SocketAddress } from '../../core/socket-address.js';
import type { EventFd } from '../../sys/eventfd.js';
import { errnoName } from '../../sys/libc.js';
import { PollSet } from '../../sys/poll.js';
import { yieldProcessor } from '../../sys/scheduling.js';
import { ReceiveBatch } from '../../sys/udp/receive-batch.js';
import type { UdpPair } from '../../sys/udp/udp-pair.js';
import { DataPlane } from '../data-plane.js';
import { DropReason } from '../drop-reason.js';
import { KernelAddressTable } from '../kernel/io/mac-map.js';
import { KernelAddresses } from '../kernel/kernel-macs.js';
import { type HeardMac, LaneMacs } from '../lane-macs.js';
import type { LargeFrame } from '../packet/large-frame.js';
import { BusyWait } from './busy-wait.js';
import type { Command, DeviceEvent, Report, SleeveOptions, SleeveStatus } from './messages.js';
import type { Offloads } from './offloads.js';
import { SharedMacs } from './steering.js';
import { TapDevice } from './tap-device.js';
import { RECEIVE_SLOTS, UdpPort } from './udp-port.js';

/**
 * Frames per round; large ones count as their segments. Their datagrams fill some four messages of
 * the largest size: fewer cost a tenth more processor time, more gain nothing.
 */
const FRAME_BURST = 192;
/**
 * Copies of broadcasts per round. With many neighbours a burst of them would otherwise keep the
 * loop from receiving for so long that the socket's buffer overflows.
 */
const COPY_BURST = 1024;
/** Commands per round; a burst of topology changes does not stop the traffic. */
const COMMAND_BURST = 64;
/** The loop begins a round at least this often, which the watchdog checks. */
const MAX_WAIT_MS = 500;
/** After this many failed rounds in a row the loop pauses, to save processor time. */
const FAILURES_BEFORE_PAUSE = 3;
const FAILURE_PAUSE_MS = 50;

const TAP_SLOT = 0;
const WAKE_SLOT = 1;
/** And those behind it: one for each family. */
const UDP_SLOT = 2;

export interface LoopModules extends AeadCiphers {
  /** One for each family that the host has. */
  readonly udp: readonly UdpPair[];
  readonly offloads: Offloads;
  readonly wake: EventFd;
  readonly secretbox: Secretbox;
  readonly nowMs: () => number;
  readonly nextCommand: () => Command | undefined;
  readonly report: (report: Report) => void;
  /** Called in every round. */
  readonly beat: (nowMs: number) => void;
  readonly log: Logger;
}

/** The socket that receives the datagrams of a family. */
interface Receiver {
  readonly pollSlot: number;
  readonly batch: ReceiveBatch;
  /** More datagrams wait. */
  isBusy: boolean;
}

export class DataPlaneLoop {
  readonly #modules: LoopModules;
  readonly #localPeer: PeerName;
  readonly #tap: TapDevice;
  readonly #udp: UdpPort;
  readonly #receivers: readonly Receiver[];
  readonly #dataPlane: DataPlane;
  readonly #poll: PollSet;
  /** null if every wait is a sleep. */
  readonly #busyWait: BusyWait | null;
  readonly #logTokens: TokenBucket;
  #nowMs: number;
  #closed = false;
  /** There is more to do, so the next round must not sleep. */
  #tapBusy = false;
  #commandsWait = false;
  /** The count of broadcast copies that ends the burst of frames. */
  #copiesLimit = 0;
  #rounds = 0;
  /** Before the last wait. */
  #framesMoved = 0;
  #datagramsReceived = 0;
  #receiveFailures = 0;
  #errors = 0;
  #failuresInARow = 0;

  readonly #onFrame = (buffer: Uint8Array, offset: number, frameBytes: number): boolean => {
    const reason = this.#dataPlane.handleFrame(buffer, offset, frameBytes, this.#nowMs);
    // One answer is enough for all segments of a large frame.
    return reason !== DropReason.tooBigAnswered;
  };

  readonly #onLargeFrame = (frame: LargeFrame): number =>
    this.#dataPlane.handleLargeFrame(frame, this.#nowMs);

  readonly #hasCopiedEnough = (): boolean => this.#dataPlane.broadcastCopies >= this.#copiesLimit;

  readonly #onDatagram = (
    buffer: Uint8Array,
    offset: number,
    bytes: number,
    from: SocketAddress,
    opened: number,
  ): void => {
    this.#datagramsReceived++;
    this.#dataPlane.handleDatagram(buffer, offset, bytes, from, this.#nowMs, opened);
  };

  readonly #onGroup = (
    buffer: Uint8Array,
    offset: number,
    bytes: number,
    segmentBytes: number,
  ): Uint8Array => this.#dataPlane.openGroup(buffer, offset, bytes, segmentBytes);

  /** @throws {SysError} if the TAP device cannot be opened; the sockets stay the caller's then. */
  constructor(options: SleeveOptions, modules: LoopModules) {
    this.#modules = modules;
    this.#localPeer = options.localPeer;
    this.#nowMs = modules.nowMs();
    this.#logTokens = new TokenBucket({ capacity: 10, refillMs: 1000 }, this.#nowMs);
    const { offloads } = modules;
    const { localPeer, disabled = [], steering, lane = 0 } = options;
    const shared = steering && new SharedMacs(localPeer, steering);
    const onHeard = (heard: HeardMac): void => modules.report({ type: 'heard', heard });
    const tapOptions = {
      name: options.tapName,
      persist: options.persistTap ?? false,
      offloads,
      isMultiQueue: steering !== undefined,
      ...(steering && lane > 0 && { steeringFd: steering.programFd }),
    };
    this.#udp = new UdpPort(modules.udp, offloads.enabled('udp-segment'));
    const onEvent = (event: DeviceEvent): void => modules.report({ type: 'device', event });
    this.#tap = new TapDevice(tapOptions, onEvent, this.#udp.captureMemory);
    // They receive in turns, into the same memory.
    const { receiveMemory } = this.#udp;
    this.#receivers = modules.udp.map(({ plainFd }, index) => ({
      pollSlot: UDP_SLOT + index,
      batch: new ReceiveBatch(plainFd, RECEIVE_SLOTS, receiveMemory),
      isBusy: false,
    }));
    this.#tap.setStableBuffer(receiveMemory.bytes);
    const sockets = modules.udp.map(({ plainFd }) => plainFd);
    this.#poll = new PollSet([this.#tap.fd, modules.wake.fd, ...sockets]);
    const poll = this.#poll;
    this.#busyWait = disabled.includes('busy-poll')
      ? null
      : new BusyWait({
          poll: (timeoutMs) => poll.wait(timeoutMs),
          yield: yieldProcessor,
          preciseMs: () => performance.now(),
        });
    this.#dataPlane = new DataPlane(
      { ...options, asksEverybody: disabled.includes('directed-arp') },
      {
        datagrams: this.#udp,
        tap: this.#tap,
        secretbox: modules.secretbox,
        aead: modules.aead,
        aegis: modules.aegis ?? null,
        ...(shared && lane > 0 && { laneMacs: new LaneMacs(localPeer, shared, onHeard) }),
        log: modules.log,
        preciseMs: () => performance.now(),
      },
    );
    if (shared && lane === 0) this.#dataPlane.shareMacs(shared);
  }

  get tapName(): string {
    return this.#tap.name;
  }

  get closed(): boolean {
    return this.#closed;
  }

  /** Returns when the `close` command came. */
  run(): void {
    while (!this.#closed) this.step(MAX_WAIT_MS);
  }

  /** One round, waiting at most `maxWaitMs` for something to do. Never throws. */
  step(maxWaitMs: number): void {
    this.#rounds++;
    try {
      this.#wait(maxWaitMs);
      this.#round();
      this.#failuresInARow = 0;
    } catch (error) {
      this.#survive(error);
    }
  }

  /** Closes the device and sockets; nothing may be called afterwards. */
  close(): void {
    this.#closed = true;
    this.#tap.close();
    for (const pair of this.#modules.udp) pair.close();
  }

  #wait(maxWaitMs: number): void {
    const now = this.#modules.nowMs();
    const hasMore =
      this.#tapBusy || this.#commandsWait || this.#receivers.some(({ isBusy }) => isBusy);
    let waitMs = hasMore ? 0 : maxWaitMs;
    if (waitMs > 0) {
      const timeout = this.#dataPlane.nextTimeout();
      // Rounded up: the loop must not spin during the last millisecond before a timer.
      if (timeout !== null) waitMs = Math.min(waitMs, Math.ceil(timeout.atMs - now));
      const reopenAtMs = this.#tap.reopenAtMs;
      if (reopenAtMs !== null) waitMs = Math.min(waitMs, Math.ceil(reopenAtMs - now));
    }
    this.#poll.watch(TAP_SLOT, this.#tap.fd);
    const { framesMoved } = this.#dataPlane;
    const hasTraffic = framesMoved !== this.#framesMoved;
    this.#framesMoved = framesMoved;
    if (waitMs > 0 && this.#busyWait !== null) this.#busyWait.wait(waitMs, hasTraffic);
    else this.#poll.wait(Math.max(0, waitMs));
    this.#nowMs = this.#modules.nowMs();
    this.#modules.beat(this.#nowMs);
  }

  #round(): void {
    if (this.#commandsWait || this.#poll.ready(WAKE_SLOT) !== 0) this.#runCommands();
    if (this.#closed) return;
    if (this.#tapBusy || this.#poll.ready(TAP_SLOT) !== 0) {
      this.#captureFrames();
      this.#dataPlane.flush(this.#nowMs);
    }
    for (const receiver of this.#receivers) {
      if (!receiver.isBusy && this.#poll.ready(receiver.pollSlot) === 0) continue;
      this.#receiveDatagrams(receiver);
      this.#dataPlane.flush(this.#nowMs);
    }
    this.#tap.reopen(this.#nowMs);
    const timeout = this.#dataPlane.nextTimeout();
    if (timeout !== null && timeout.atMs <= this.#nowMs) {
      this.#dataPlane.handleTimeout(this.#nowMs);
    }
    this.#reportEvents();
  }

  #captureFrames(): void {
    this.#copiesLimit = this.#dataPlane.broadcastCopies + COPY_BURST;
    this.#tapBusy = this.#tap.drain(
      FRAME_BURST,
      this.#onFrame,
      this.#onLargeFrame,
      this.#nowMs,
      this.#hasCopiedEnough,
    );
  }

  #receiveDatagrams(receiver: Receiver): void {
    // If a datagram throws, others may still be waiting in the socket.
    receiver.isBusy = true;
    let received: number;
    try {
      received = receiver.batch.receive(this.#onDatagram, this.#onGroup);
    } finally {
      // Frames that wait lie in the buffer that the next receive overwrites.
      this.#tap.flush();
    }
    receiver.isBusy = received === RECEIVE_SLOTS;
    if (received >= 0) return;
    this.#receiveFailures++;
    this.#warn('receiving datagrams failed', errnoName(-received));
  }

  #reportEvents(): void {
    let event = this.#dataPlane.pollEvent();
    while (event !== null) {
      this.#modules.report({ type: 'event', event });
      event = this.#dataPlane.pollEvent();
    }
    for (let pong = this.#dataPlane.pollPong(); pong !== null; pong = this.#dataPlane.pollPong()) {
      const { token: requestId, roundTripMs } = pong;
      this.#modules.report({ type: 'pong', requestId, roundTripMs });
    }
    let message = this.#dataPlane.pollGroupMessage();
    for (; message !== null; message = this.#dataPlane.pollGroupMessage()) {
      this.#modules.report({ type: 'group-message', message });
    }
    const peer = this.#dataPlane.pollGroupLoser();
    if (peer !== null) this.#modules.report({ type: 'groups-lost', peer });
  }

  #runCommands(): void {
    this.#modules.wake.clear();
    this.#commandsWait = true;
    for (let i = 0; i < COMMAND_BURST; i++) {
      const command = this.#modules.nextCommand();
      if (command === undefined) {
        this.#commandsWait = false;
        return;
      }
      this.#runCommand(command);
    }
  }

  #runCommand(command: Command): void {
    const dataPlane = this.#dataPlane;
    switch (command.type) {
      case 'prepare':
        dataPlane.prepare(command.peering);
        // The data plane keeps a copy of its own; this one came with the message.
        command.peering.sessionKey?.fill(0);
        return;
      case 'confirm':
        dataPlane.confirm(command.connId, this.#nowMs);
        return;
      case 'control':
        dataPlane.handleControl(command.connId, command.subTag, command.data, this.#nowMs);
        return;
      case 'renew-key':
        dataPlane.renewKey(command.connId, command.epoch, command.key);
        command.key.fill(0);
        return;
      case 'use-new-key':
        dataPlane.useNewKey(command.connId);
        return;
      case 'test-path':
        dataPlane.testPath(command.connId, this.#nowMs);
        return;
      case 'stop':
        dataPlane.stop(command.connId);
        return;
      case 'forwarding':
        dataPlane.setForwarding(command.tables);
        return;
      case 'pair-key':
        dataPlane.setPairKey(command.peer, command.key, this.#nowMs);
        command.key.key.fill(0);
        return;
      case 'pair-mtu':
        dataPlane.setPairMtu(command.peer, command.mtu);
        return;
      case 'branches':
        dataPlane.setBranches(command.source, command.branches);
        return;
      case 'forget-peer':
        dataPlane.forgetPeer(command.peer);
        return;
      case 'use-kernel':
        this.#useKernel(command.addressesFd);
        return;
      case 'leave-kernel':
        this.#tap.onHandedUp = null;
        return;
      case 'heard':
        dataPlane.hear(command.heard, this.#nowMs);
        return;
      case 'reopen-tap':
        this.#reopenQueue();
        return;
      case 'send-singly':
        this.#sendSingly(command.peer, command.reason);
        return;
      case 'ask-groups':
        dataPlane.askGroups(command.question);
        return;
      case 'groups':
        dataPlane.setGroups(command.host, command.macs);
        return;
      case 'hear-reports':
        dataPlane.hearReports(command.isWanted);
        return;
      case 'status': {
        const { requestId } = command;
        this.#modules.report({ type: 'status', requestId, status: this.#status() });
        return;
      }
      case 'ping': {
        const { requestId, peer, frameBytes } = command;
        if (!dataPlane.ping(peer, frameBytes, requestId, this.#nowMs)) {
          this.#modules.report({ type: 'pong', requestId, roundTripMs: null });
        }
        return;
      }
      case 'close':
        this.close();
    }
  }

  /** A lane without a queue would lose all that it receives. */
  #reopenQueue(): void {
    try {
      this.#tap.openAgain();
    } catch (error) {
      this.#modules.report({
        type: 'device',
        event: { type: 'loop-ended', text: errorText(error) },
      });
    }
  }

  #sendSingly(peer: PeerName | null, reason: string): void {
    const { offloads } = this.#modules;
    if (peer === null) {
      offloads.fail('udp-segment', reason);
      this.#udp.sendAllSingly();
      return;
    }
    offloads.confirm('udp-segment', `not used with ${formatPeerName(peer)}: ${reason}`);
    this.#dataPlane.sendSingly(peer);
  }

  #useKernel(addressesFd: number): void {
    this.#tap.onHandedUp = (vni, buffer, offset, frameBytes) =>
      this.#dataPlane.handleFromKernel(vni, buffer, offset, frameBytes, this.#nowMs);
    const table = KernelAddressTable.fromFd(addressesFd);
    this.#dataPlane.useKernel(new KernelAddresses(this.#localPeer, table, this.#nowMs));
  }

  #status(): SleeveStatus {
    const status = this.#dataPlane.status(this.#nowMs);
    return {
      ...status,
      tapName: this.#tap.name,
      offloads: this.#modules.offloads.status(),
      io: {
        rounds: this.#rounds,
        busyWaits: this.#busyWait?.hits ?? 0,
        tapReads: this.#tap.reads,
        tapWrites: this.#tap.writes,
        tapWriteFailures: this.#tap.writeFailures,
        tapMalformed: this.#tap.malformed,
        tapReopens: this.#tap.reopens,
        datagramsSent: this.#udp.count('datagrams'),
        messagesSent: this.#udp.count('messages'),
        sendFailures: this.#udp.count('failures'),
        groupRefusals: this.#udp.count('groupRefusals'),
        datagramsReceived: this.#datagramsReceived,
        receiveFailures: this.#receiveFailures,
        loopErrors: this.#errors,
      },
    };
  }

  #survive(error: unknown): void {
    this.#errors++;
    this.#failuresInARow++;
    this.#warn('data plane round failed', errorCode(error), errorText(error));
    if (this.#failuresInARow >= FAILURES_BEFORE_PAUSE) {
      // Blocks this thread, which has no event loop to serve.
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, FAILURE_PAUSE_MS);
    }
  }

  #warn(text: string, code: string, detail = ''): void {
    if (!this.#logTokens.tryTake(this.#modules.nowMs())) return;
    this.#modules.log.error(text, { code, detail, count: this.#errors });
  }
}
