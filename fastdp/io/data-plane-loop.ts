/**
 * The main loop of the data plane thread. Each iteration waits for the TAP device, a socket, a
 * command or a timer. It then processes a burst of frames, a burst of datagrams, timers and events.
 * Burst sizes are limited, so that inbound traffic, outbound traffic and timers cannot starve each
 * other. Exceptions are counted and logged, and do not stop the loop.
 */

import { randomUUID } from 'node:crypto';
import { performance } from 'node:perf_hooks';
import type { AeadCiphers, Secretbox } from '../../lib/core/crypto/datagram-ciphers.ts';
import { errorCode, errorText } from '../../lib/core/errors.ts';
import type { Logger } from '../../lib/core/log.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { SocketAddress } from '../../lib/core/socket-address.ts';
import { sleepMicroseconds, yieldCpu } from '../../lib/sys/cpu-scheduling.ts';
import { Epoll } from '../../lib/sys/epoll.ts';
import type { EventFd } from '../../lib/sys/eventfd.ts';
import { errnoName } from '../../lib/sys/libc.ts';
import { ReceiveBatch } from '../../lib/sys/udp/receive-batch.ts';
import type { UdpSocketPair } from '../../lib/sys/udp/udp-socket-pair.ts';
import { DataPlaneCounters } from '../counters.ts';
import { DataPlane } from '../data-plane.ts';
import { DropReason } from '../drop-reason.ts';
import { GateMemory } from '../gate/gate-memory.ts';
import { mapFlowFile } from '../gate/io/flow-file.ts';
import { BpfMacAddressMap } from '../kernel/io/bpf-mac-address-map.ts';
import { BpfMacTableMirror } from '../kernel/mac-table-mirror.ts';
import { DecryptResult } from '../keys/aead-keys.ts';
import { type ObservedMac, SharedMacTableReader } from '../shared-mac-table-reader.ts';
import { InputWaiter } from './input-waiter.ts';
import type { OffloadStateTracker } from './offload-state-tracker.ts';
import { TapDevice } from './tap-device.ts';
import { QUEUE_BURST, READ_AHEAD } from './tap-queue.ts';
import { SharedMacTable } from './tap-queue-steering.ts';
import { type CapturedFrameSinks, TapReader } from './tap-reader.ts';
import { TapWriter } from './tap-writer.ts';
import type {
  DataPlaneCommand,
  DataPlaneDeviceEvent,
  DataPlaneThreadMessage,
  DataPlaneThreadOptions,
  SleeveStatus,
} from './thread-messages.ts';
import { MESSAGES_PER_RECEIVE_CALL, UdpPort } from './udp-port.ts';

/**
 * Number of packets that one iteration forwards from the TAP device. In benchmarks, smaller values
 * cost 10% more CPU and larger values brought no gain.
 */
const FRAME_BURST = 192;
/** Number of packets that one iteration receives while the socket has a backlog. */
const READ_BURST = READ_AHEAD * QUEUE_BURST;
/**
 * Number of messages per receive call while they are large UDP GRO batches and the flow queue is in
 * use. More would make the iterations long. Bulk traffic on its own is 4% faster without the limit.
 */
const BULK_MESSAGES_PER_CALL = 4;
const BULK_DATAGRAMS_PER_MESSAGE = 12;
/** How often the memory of a past backlog is returned to the kernel. */
const TRIM_INTERVAL_MS = 30_000;
/**
 * Maximum number of broadcast copies per loop iteration. Without a limit, flooding to many
 * neighbours could delay receiving until the socket buffer overflows.
 */
const COPY_BURST = 1024;
/**
 * Maximum number of commands per loop iteration, so that a burst of topology changes cannot stall
 * traffic.
 */
const COMMAND_BURST = 64;
/**
 * Maximum time between loop iterations. The watchdog relies on this limit to detect a hung loop.
 */
const MAX_WAIT_MS = 2500;
/** Number of consecutive failed iterations after which the loop pauses to avoid spinning. */
const FAILURES_BEFORE_PAUSE = 3;
const FAILURE_PAUSE_MS = 50;

/** Flags that identify the ready descriptors. A second address family uses the next bit. */
const TAP_READY = 1;
const COMMANDS_READY = 2;
const UDP_READY = 4;

export interface DataPlaneLoopDeps extends AeadCiphers {
  /**
   * The UDP sockets. Each supported address family has two: one socket sets the DF (don't fragment)
   * bit and the other does not.
   */
  readonly udpSockets: readonly UdpSocketPair[];
  readonly offloads: OffloadStateTracker;
  readonly wakeEventFd: EventFd;
  readonly secretbox: Secretbox;
  readonly nextCommand: () => DataPlaneCommand | undefined;
  readonly report: (report: DataPlaneThreadMessage) => void;
  /** Called once per iteration to show that the loop is alive. */
  readonly markAlive: (nowMs: number) => void;
  readonly log: Logger;
}

/** The receive socket for one address family. */
interface UdpSocketReceiver {
  readonly readyFlag: number;
  readonly batch: ReceiveBatch;
  /** Whether more datagrams may be waiting in the socket. */
  mayHaveMoreDatagrams: boolean;
  messagesPerCall: number;
}

export class DataPlaneLoop {
  readonly #deps: DataPlaneLoopDeps;
  readonly #localPeer: PeerName;
  readonly #tap: TapDevice;
  readonly #tapReader: TapReader;
  readonly #tapWriter: TapWriter;
  readonly #counters = new DataPlaneCounters();
  readonly #udp: UdpPort;
  readonly #receivers: readonly UdpSocketReceiver[];
  readonly #dataPlane: DataPlane;
  readonly #epoll: Epoll;
  readonly #waiter: InputWaiter;
  readonly #logRateLimit: TokenBucket;
  #nowMs: number;
  #isClosed = false;
  #hasPendingCommands = false;
  /**
   * The loop stops reading from the TAP device for this iteration when the data plane's
   * `broadcastCopies` counter reaches this value.
   */
  #broadcastCopiesLimit = 0;
  #iterations = 0;
  /** The batch whose datagrams are being handled, and how long they waited in the socket. */
  #batch: ReceiveBatch | null = null;
  #batchWaitedMs = 0;
  #nextTimerAtMs = 0;
  #nextTrimAtMs = 0;
  #datagramsReceived = 0;
  #receiveFailures = 0;
  #errorCount = 0;
  #consecutiveErrors = 0;
  #gateMemory: GateMemory | null = null;

  readonly #capturedFrameSinks: CapturedFrameSinks = {
    // If a segment was too big and caused an ICMP error, skip the rest of its GSO frame.
    onFrame: (buffer, offset, bytes) =>
      this.#dataPlane.handleFrame(buffer, offset, bytes, this.#nowMs) !== DropReason.tooBigAnswered,
    onGsoFrame: (frame) => this.#dataPlane.handleGsoFrame(frame, this.#nowMs),
    flush: () => this.#dataPlane.flush(this.#nowMs),
    shouldPause: () => this.#counters.broadcastCopies >= this.#broadcastCopiesLimit,
  };

  readonly #onDatagram = (
    buffer: Uint8Array,
    offset: number,
    bytes: number,
    from: SocketAddress,
    opened: number,
    pieceBytes = bytes,
  ): void => {
    this.#datagramsReceived += bytes > pieceBytes ? Math.ceil(bytes / pieceBytes) : 1;
    const ecn = this.#udp.carriesEcn ? (this.#batch as ReceiveBatch).ecn : 0;
    const waitedMs = this.#batchWaitedMs;
    this.#dataPlane.handleDatagram(
      buffer,
      offset,
      bytes,
      from,
      this.#nowMs,
      opened,
      ecn,
      waitedMs,
      pieceBytes,
    );
  };

  readonly #onGroBatch = (
    buffer: Uint8Array,
    offset: number,
    bytes: number,
    segmentBytes: number,
    from: SocketAddress,
  ): Uint8Array | null => {
    if (!this.#dataPlane.isRunOfPieces(buffer, offset, bytes, segmentBytes))
      return this.#dataPlane.openBatch(buffer, offset, bytes, segmentBytes);
    this.#onDatagram(buffer, offset, bytes, from, DecryptResult.notTried, segmentBytes);
    return null;
  };

  /**
   * Opens the TAP device and takes ownership of the sockets.
   * @throws {SysError} If the device cannot be opened. The caller must then close the sockets.
   */
  constructor(options: DataPlaneThreadOptions, deps: DataPlaneLoopDeps) {
    this.#deps = deps;
    this.#localPeer = options.localPeer;
    this.#nowMs = Math.floor(performance.now());
    this.#logRateLimit = new TokenBucket({ capacity: 10, refillMs: 1000 }, this.#nowMs);
    const { offloads } = deps;
    const { localPeer, disabledFeatures = [], steering, lane = 0 } = options;
    const shared = steering && new SharedMacTable(localPeer, steering);
    const onMacObserved = (heard: ObservedMac): void => deps.report({ type: 'heard', heard });
    const tapOptions = {
      name: options.tapName,
      persist: options.persistTap ?? false,
      offloads,
      isMultiQueue: steering !== undefined,
      ...(steering && lane > 0 && { steeringProgramFd: steering.programFd }),
    };
    this.#udp = new UdpPort(deps.udpSockets, offloads.isEnabled('udp-segment'));
    this.#udp.carriesEcn = !disabledFeatures.includes('ecn');
    const onEvent = (event: DataPlaneDeviceEvent): void => {
      if (event.type === 'tap-opened') this.#epoll.add(this.#tap.fd, TAP_READY);
      deps.report({ type: 'device', event });
    };
    this.#tap = new TapDevice(tapOptions, onEvent);
    const counters = this.#counters;
    const { captureMemory, deliveryMemory } = this.#udp;
    this.#tapReader = new TapReader(this.#tap, captureMemory, this.#capturedFrameSinks, counters);
    this.#tapWriter = new TapWriter(this.#tap, deliveryMemory, offloads, counters);
    // The sockets are read one at a time, so they can share a receive buffer.
    const { receiveMemory } = this.#udp;
    this.#receivers = deps.udpSockets.map(({ plainFd }, index) => ({
      readyFlag: UDP_READY << index,
      batch: new ReceiveBatch(plainFd, MESSAGES_PER_RECEIVE_CALL, receiveMemory),
      mayHaveMoreDatagrams: false,
      messagesPerCall: MESSAGES_PER_RECEIVE_CALL,
    }));
    this.#tapWriter.setStableBuffer(receiveMemory.bytes);
    const epoll = new Epoll();
    this.#epoll = epoll;
    epoll.add(this.#tap.fd, TAP_READY);
    epoll.add(deps.wakeEventFd.fd, COMMANDS_READY);
    for (const [i, { plainFd }] of deps.udpSockets.entries()) epoll.add(plainFd, UDP_READY << i);
    const waiting = {
      busyPolls: !disabledFeatures.includes('busy-poll'),
      batchesStreams: !disabledFeatures.includes('stream-batching'),
    };
    this.#waiter = new InputWaiter(waiting, {
      counters,
      poll: (timeoutMs) => epoll.wait(timeoutMs),
      yield: yieldCpu,
      sleepMicroseconds,
      preciseMs: () => performance.now(),
    });
    this.#dataPlane = new DataPlane(
      {
        ...options,
        pathSecret: randomUUID(),
        floodsArp: disabledFeatures.includes('directed-arp'),
      },
      {
        datagramPort: this.#udp,
        tap: this.#tapWriter,
        counters,
        secretbox: deps.secretbox,
        aesGcm: deps.aesGcm,
        chaCha: deps.chaCha ?? null,
        aegis: deps.aegis ?? null,
        ...(shared &&
          lane > 0 && {
            sharedMacTable: new SharedMacTableReader(localPeer, shared, onMacObserved),
          }),
        log: deps.log,
        onAddressRefused: (peer, address) =>
          deps.report({ type: 'address-refused', peer, address }),
        onWorkerRefused: (packet) => deps.report({ type: 'worker-refused', packet }),
        preciseMs: () => performance.now(),
      },
    );
    if (shared && lane === 0) this.#dataPlane.addMacObserver(shared);
  }

  get tapName(): string {
    return this.#tap.name;
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Runs the loop until it receives the `close` command. */
  run(): void {
    while (!this.#isClosed) this.step(MAX_WAIT_MS);
  }

  /** Runs one loop iteration, waiting at most `maxWaitMs` for work. Never throws. */
  step(maxWaitMs: number): void {
    this.#iterations++;
    try {
      this.#wait(maxWaitMs);
      this.#runIteration();
      this.#consecutiveErrors = 0;
    } catch (error) {
      this.#handleLoopError(error);
    }
  }

  /** Closes the TAP device and the sockets. The loop must not be used afterwards. */
  close(): void {
    this.#isClosed = true;
    this.#tap.close();
    this.#epoll.close();
    for (const pair of this.#deps.udpSockets) pair.close();
  }

  #wait(maxWaitMs: number): void {
    const hasMore =
      this.#tapReader.hasFrames ||
      !this.#tapWriter.queue.isEmpty ||
      this.#hasPendingCommands ||
      this.#receivers.some(({ mayHaveMoreDatagrams }) => mayHaveMoreDatagrams);
    const timerAtMs = this.#dataPlane.nextTimeoutMs();
    this.#nextTimerAtMs = Math.min(timerAtMs, this.#tap.reopenAtMs ?? timerAtMs);
    // Round up so that the loop does not spin during the last millisecond before a timer.
    const waitMs = Math.min(maxWaitMs, Math.ceil(this.#nextTimerAtMs - this.#nowMs));
    this.#nowMs = this.#waiter.wait(hasMore ? 0 : Math.max(0, waitMs));
    this.#deps.markAlive(this.#nowMs);
  }

  #runIteration(): void {
    const { readyFlags } = this.#epoll;
    const nowMs = this.#nowMs;
    if (this.#hasPendingCommands || (readyFlags & COMMANDS_READY) !== 0) this.#runCommands();
    if (this.#isClosed) return;
    if ((readyFlags & TAP_READY) !== 0) this.#tapReader.handleReadable(nowMs);
    if (this.#tapReader.hasFrames) {
      this.#broadcastCopiesLimit = this.#counters.broadcastCopies + COPY_BURST;
      this.#tapReader.forward(FRAME_BURST, this.#waiter.expectsSingleFrame, nowMs);
      this.#dataPlane.flush(nowMs);
    }
    const { queue } = this.#tapWriter;
    for (const receiver of this.#receivers) {
      const isReadable = receiver.mayHaveMoreDatagrams || (readyFlags & receiver.readyFlag) !== 0;
      if (!isReadable || queue.shouldDrain(nowMs)) continue;
      this.#receiveDatagrams(receiver);
      this.#dataPlane.flush(nowMs);
    }
    if (!queue.isEmpty) this.#tapWriter.deliver(QUEUE_BURST, nowMs);
    // A timer that this iteration has set is seen by the next one, which then does not wait.
    if (this.#nowMs >= this.#nextTimerAtMs) {
      this.#tap.reopenIfDue(this.#nowMs);
      this.#dataPlane.handleTimeout(this.#nowMs);
    }
    if (this.#nowMs >= this.#nextTrimAtMs) this.#trimQueues();
    this.#reportEvents();
  }

  /** Reads one batch of datagrams, or several if the socket has a backlog. */
  #receiveDatagrams(receiver: UdpSocketReceiver): void {
    const counters = this.#counters;
    const datagramsLimit = this.#datagramsReceived + READ_BURST;
    const framesLimit = counters.framesMoved + READ_BURST;
    const { queue } = this.#tapWriter;
    const packetsLimit = queue.enqueuedPackets + READ_BURST;
    const copiesLimit = counters.broadcastCopies + COPY_BURST;
    do this.#receiveBatch(receiver);
    while (
      receiver.mayHaveMoreDatagrams &&
      !queue.isEmpty &&
      queue.enqueuedPackets < packetsLimit &&
      this.#datagramsReceived < datagramsLimit &&
      counters.framesMoved < framesLimit &&
      counters.broadcastCopies < copiesLimit
    );
  }

  #receiveBatch(receiver: UdpSocketReceiver): void {
    const { batch } = receiver;
    const count = batch.fetch(receiver.messagesPerCall);
    receiver.mayHaveMoreDatagrams = count === receiver.messagesPerCall;
    const datagramsBefore = this.#datagramsReceived;
    const relayedBefore = this.#counters.framesRelayed;
    if (count < 0) {
      this.#receiveFailures++;
      this.#warn('failed to receive UDP datagrams', errnoName(-count));
      return;
    }
    this.#batch = batch;
    // A single message is no backlog, so the clock need not be read.
    const waitedMs = count > 1 ? batch.waitedMs() : 0;
    this.#batchWaitedMs = waitedMs;
    this.#tapWriter.beginBatch(waitedMs, this.#nowMs);
    try {
      batch.dispatch(count, this.#onDatagram, this.#onGroBatch);
    } finally {
      // Flush now, because the coalescer points into the buffer that the next batch overwrites.
      this.#tapWriter.flush();
    }
    if (this.#counters.framesRelayed !== relayedBefore) this.#tapWriter.queue.noteRelayedFrame();
    const isBulk = this.#datagramsReceived - datagramsBefore > BULK_DATAGRAMS_PER_MESSAGE * count;
    const isQueueing = !this.#tapWriter.queue.isEmpty;
    receiver.messagesPerCall =
      isBulk && isQueueing ? BULK_MESSAGES_PER_CALL : MESSAGES_PER_RECEIVE_CALL;
  }

  #trimQueues(): void {
    this.#nextTrimAtMs = this.#nowMs + TRIM_INTERVAL_MS;
    this.#tapReader.queue.trim();
    this.#tapWriter.queue.trim();
  }

  #receiveOverTcp(connId: number, datagram: Uint8Array): void {
    // The ciphers and the TAP device work on native memory.
    const { bytes } = this.#udp.receiveMemory;
    bytes.set(datagram);
    this.#tapWriter.beginBatch(0, this.#nowMs);
    try {
      this.#dataPlane.handleTcpDatagram(connId, bytes, datagram.length, this.#nowMs);
    } finally {
      this.#tapWriter.flush();
    }
    this.#dataPlane.flush(this.#nowMs);
  }

  #reportEvents(): void {
    let event = this.#dataPlane.pollEvent();
    while (event !== null) {
      this.#deps.report({ type: 'event', event });
      event = this.#dataPlane.pollEvent();
    }
    for (let pong = this.#dataPlane.pollPong(); pong !== null; pong = this.#dataPlane.pollPong()) {
      const { token: requestId, roundTripMs } = pong;
      this.#deps.report({ type: 'pong', requestId, roundTripMs });
    }
    let message = this.#dataPlane.pollSnoopingEvent();
    for (; message !== null; message = this.#dataPlane.pollSnoopingEvent()) {
      this.#deps.report({ type: 'group-message', message });
    }
    const peer = this.#dataPlane.pollGsoLossPeer();
    if (peer !== null) this.#deps.report({ type: 'groups-lost', peer });
  }

  #runCommands(): void {
    this.#deps.wakeEventFd.clear();
    this.#hasPendingCommands = true;
    for (let i = 0; i < COMMAND_BURST; i++) {
      const command = this.#deps.nextCommand();
      if (command === undefined) {
        this.#hasPendingCommands = false;
        return;
      }
      this.#runCommand(command);
    }
  }

  #runCommand(command: DataPlaneCommand): void {
    const dataPlane = this.#dataPlane;
    switch (command.type) {
      case 'prepare':
        dataPlane.prepare(command.peering);
        // Wipe the session key in the command, now that the data plane has made its own copy.
        command.peering.sessionKey?.fill(0);
        return;
      case 'confirm':
        dataPlane.confirm(command.connId, this.#nowMs);
        return;
      case 'control':
        dataPlane.handleControl(command.connId, command.subTag, command.data, this.#nowMs);
        return;
      case 'datagram':
        this.#receiveOverTcp(command.connId, command.datagram);
        return;
      case 'renew-key':
        dataPlane.renewKey(command.connId, command.epoch, command.key);
        command.key.fill(0);
        return;
      case 'use-new-key':
        dataPlane.useNewKey(command.connId);
        return;
      case 'traffic':
        dataPlane.noteTraffic(command.connId, command.traffic, this.#nowMs);
        return;
      case 'suspend':
        dataPlane.suspendUdp(command.connId, command.durationMs, this.#nowMs);
        return;
      case 'force-tcp':
        dataPlane.forceTcp(command.connId, this.#nowMs);
        return;
      case 'endpoints':
        dataPlane.setEndpoints(command.connId, command.endpoints, this.#nowMs);
        break;
      case 'test-path':
        dataPlane.testPath(command.connId, this.#nowMs, command.isTcpLost);
        return;
      case 'stop':
        dataPlane.stop(command.connId);
        return;
      case 'forwarding':
        dataPlane.setForwarding(command.tables);
        // The new routes may release frames that were waiting for an end-to-end key.
        dataPlane.flush(this.#nowMs);
        return;
      case 'pair-key':
        dataPlane.setPairKey(command.peer, command.key, this.#nowMs);
        command.key.key.fill(0);
        return;
      case 'workload-mtu':
        dataPlane.setWorkloadMtu(command.mtu);
        return;
      case 'published-ports':
        dataPlane.setPublishedPorts(command.table);
        return;
      case 'worker-gate': {
        const { gate } = command;
        if (gate !== null) this.#gateMemory ??= new GateMemory(mapFlowFile(gate.flowFile));
        const memory = this.#gateMemory;
        dataPlane.setWorkerGate(gate && memory && { table: gate.table, memory });
        return;
      }
      case 'address-guard':
        dataPlane.setAddressGuard(command.table);
        return;
      case 'pair-mtu':
        dataPlane.setPairMtu(command.peer, command.mtu, this.#nowMs);
        return;
      case 'branches':
        dataPlane.setBranches(command.source, command.branches);
        return;
      case 'stream-aliases':
        dataPlane.streams.setAliases(command.aliases);
        return;
      case 'stream-datagram':
        dataPlane.streams.send(command.to, command.datagram);
        dataPlane.flush(this.#nowMs);
        return;
      case 'forget-peer':
        dataPlane.forgetPeer(command.peer);
        return;
      case 'use-kernel':
        this.#mirrorMacsToKernel(command.addressesFd);
        return;
      case 'leave-kernel':
        this.#tapReader.onPuntedFrame = null;
        return;
      case 'heard':
        dataPlane.learnMacFromLane(command.heard, this.#nowMs);
        return;
      case 'reopen-tap':
        this.#reopenTapQueue();
        return;
      case 'send-singly':
        this.#disableUdpGso(command.peer, command.reason);
        return;
      case 'ask-groups':
        dataPlane.sendMulticastQuery(command.question);
        return;
      case 'groups':
        dataPlane.setMulticastSubscriptions(command.host, command.macs);
        return;
      case 'hear-reports':
        dataPlane.setIgmpReportDelivery(command.isWanted);
        return;
      case 'status': {
        const { requestId } = command;
        this.#deps.report({ type: 'status', requestId, status: this.#status() });
        return;
      }
      case 'ping': {
        const { requestId, peer, frameBytes } = command;
        if (!dataPlane.ping(peer, frameBytes, requestId, this.#nowMs)) {
          this.#deps.report({ type: 'pong', requestId, roundTripMs: null });
        }
        return;
      }
      case 'close':
        this.close();
    }
  }

  /**
   * Reopens this thread's TAP queue. On failure, reports that the loop has ended, because the
   * thread cannot deliver frames without a queue.
   */
  #reopenTapQueue(): void {
    try {
      this.#tap.reopenNow();
    } catch (error) {
      this.#deps.report({
        type: 'device',
        event: { type: 'loop-ended', text: errorText(error) },
      });
    }
  }

  #disableUdpGso(peer: PeerName | null, reason: string): void {
    const { offloads } = this.#deps;
    if (peer === null) {
      offloads.markFailed('udp-segment', reason);
      this.#udp.disableUdpGso();
      return;
    }
    offloads.setStatusText('udp-segment', `disabled for peer ${formatPeerName(peer)}: ${reason}`);
    this.#dataPlane.disableUdpGso(peer);
  }

  #mirrorMacsToKernel(addressesFd: number): void {
    this.#tapReader.onPuntedFrame = (vni, buffer, offset, frameBytes) =>
      this.#dataPlane.handlePuntedFrame(vni, buffer, offset, frameBytes, this.#nowMs);
    const table = BpfMacAddressMap.fromFd(addressesFd);
    this.#dataPlane.mirrorMacsToKernel(new BpfMacTableMirror(this.#localPeer, table, this.#nowMs));
  }

  #status(): SleeveStatus {
    const status = this.#dataPlane.status(this.#nowMs);
    return {
      ...status,
      tapName: this.#tap.name,
      offloads: this.#deps.offloads.status(),
      io: {
        rounds: this.#iterations,
        busyWaits: this.#waiter.busyPollHits,
        tapReads: this.#tap.reads,
        tapWrites: this.#tap.writes,
        tapWriteFailures: this.#tap.writeFailures,
        tapMalformed: this.#tapReader.malformedFrames,
        tapReopens: this.#tap.reopens,
        datagramsSent: this.#udp.sumCounter('datagrams'),
        messagesSent: this.#udp.sumCounter('messages'),
        sendFailures: this.#udp.sumCounter('failures'),
        groupRefusals: this.#udp.sumCounter('groupRefusals'),
        datagramsReceived: this.#datagramsReceived,
        receiveFailures: this.#receiveFailures,
        loopErrors: this.#errorCount,
      },
    };
  }

  #handleLoopError(error: unknown): void {
    this.#errorCount++;
    this.#consecutiveErrors++;
    this.#warn('data plane loop iteration failed', errorCode(error), errorText(error));
    if (this.#consecutiveErrors >= FAILURES_BEFORE_PAUSE) {
      // Sleep briefly so that repeated failures do not use a whole CPU. Blocking is safe because
      // this thread does not use the Node.js event loop.
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, FAILURE_PAUSE_MS);
    }
  }

  #warn(text: string, code: string, detail = ''): void {
    if (!this.#logRateLimit.tryTake(this.#nowMs)) return;
    this.#deps.log.error(text, { code, detail, count: this.#errorCount });
  }
}
