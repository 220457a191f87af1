/**
 * Entry point of the data plane thread. Opens the TAP device and the sockets, reports the result,
 * and runs the loop until the `close` command. The data plane loop never yields to the Node.js
 * event loop, so it has to poll the message port for commands.
 */
// Import `performance` explicitly, because the global is a getter that would run on every loop
// iteration.
import { performance } from 'node:perf_hooks';
import { type MessagePort, receiveMessageOnPort, workerData } from 'node:worker_threads';
import { errorCode, errorText, WeaveError } from '../../lib/core/errors.ts';
import { noteBufferGarbage } from '../../lib/core/io/buffer-garbage.ts';
import { createForwardingLogger } from '../../lib/core/log.ts';
import { requestShortTimeSlice, setThreadNice } from '../../lib/sys/cpu-scheduling.ts';
import {
  loadAesGcmBackend,
  loadAndTestAegisBackend,
  loadChaChaBackend,
} from '../../lib/sys/crypto/load-aead.ts';
import { loadSecretbox } from '../../lib/sys/crypto/secretbox.ts';
import { EventFd } from '../../lib/sys/eventfd.ts';
import { enterNetns } from '../../lib/sys/netns.ts';
import { ANY_ADDRESS, UdpSocketPair } from '../../lib/sys/udp/udp-socket-pair.ts';
import { DataPlaneLoop, type DataPlaneLoopDeps } from './data-plane-loop.ts';
import { LoopLivenessTimestamp } from './loop-liveness-timestamp.ts';
import { runOffloadSelfTest } from './offload-self-test.ts';
import { OffloadStateTracker } from './offload-state-tracker.ts';
import { TcpBacklog } from './tcp-backlog.ts';
import type {
  DataPlaneCommand,
  DataPlaneThreadMessage,
  DataPlaneThreadOptions,
} from './thread-messages.ts';
import { ThreadStartBarrier } from './thread-start-barrier.ts';

/** Startup data passed from the main thread. */
export interface DataPlaneWorkerData {
  readonly options: DataPlaneThreadOptions;
  readonly messagePort: MessagePort;
  readonly wakeFd: number;
  /** The shared memory of the `TcpBacklog` for each direction. */
  readonly inboundTcpBacklog: SharedArrayBuffer;
  readonly outboundTcpBacklog: SharedArrayBuffer;
  readonly loopTimestamp: SharedArrayBuffer;
  /**
   * Shared memory for the startup barrier. The thread waits on it before opening the TAP device and
   * sockets.
   */
  readonly startBarrier: SharedArrayBuffer;
}

/**
 * The shortest scheduler time slice that the kernel allows. A shorter slice reduces wake-up
 * latency.
 */
const TIME_SLICE_NS = 100_000;

/**
 * Nice value that raises the priority of the data plane thread. At normal priority, the thread can
 * fall behind on a busy host. The TAP device's 1,000-frame queue then overflows, and TCP streams
 * stall for seconds.
 */
const DATA_NICE = -10;

const start = workerData as DataPlaneWorkerData;
const tcpInbound = new TcpBacklog(start.inboundTcpBacklog);
const tcpOutbound = new TcpBacklog(start.outboundTcpBacklog);

function report(message: DataPlaneThreadMessage): void {
  const event = message.type === 'event' ? message.event : null;
  if (event?.type !== 'datagram' || tcpOutbound.tryAdd(event.datagram))
    start.messagePort.postMessage(message);
  if (event?.type === 'datagram') noteBufferGarbage(event.datagram.length);
}

function nextCommand(): DataPlaneCommand | undefined {
  const command = receiveMessageOnPort(start.messagePort)?.message as DataPlaneCommand | undefined;
  if (command?.type !== 'datagram') return command;
  tcpInbound.remove(command.datagram);
  noteBufferGarbage(command.datagram.length);
  return command;
}

const log = createForwardingLogger((level, text, fields) =>
  report({ type: 'log', level, text, fields }),
);

function testOffloads(offloads: OffloadStateTracker): () => void {
  if (start.options.offloadsTested === true) {
    for (const { name } of offloads.status()) offloads.markPassed(name);
    return () => {};
  }
  const end = runOffloadSelfTest(offloads);
  for (const { name, reason, failed } of offloads.status()) {
    if (failed)
      log.warn('disabling an offload feature that failed its self-test', { offload: name, reason });
  }
  return end;
}

/**
 * Loads the cipher libraries, runs the offload self-test and creates the data plane's main loop.
 * @throws {WeaveError} With a user-facing message.
 */
async function open(): Promise<DataPlaneLoop> {
  const { options } = start;
  const ciphers = {
    secretbox: await loadSecretbox(),
    aesGcm: loadAesGcmBackend(),
    chaCha: loadChaChaBackend(),
    aegis: loadAndTestAegisBackend(),
  };
  if (options.netnsPath !== undefined) enterNetns(options.netnsPath);
  const offloads = new OffloadStateTracker(options.disabledFeatures);
  const endTest = testOffloads(offloads);
  // V8 shrinks an idle heap from the event loop, to which this thread never returns. Free the
  // garbage of startup now, while no traffic is waiting.
  globalThis.gc?.({ type: 'major', flavor: 'last-resort' });
  try {
    if (!new ThreadStartBarrier(start.startBarrier).waitUntilOpen()) {
      throw new WeaveError(
        'start-cancelled',
        'data plane startup was cancelled because host setup failed',
      );
    }
    return openLoop(ciphers, offloads);
  } finally {
    endTest();
  }
}

/**
 * Opens a UDP socket pair for each address family, all on the same port.
 * @throws {WeaveError} `udp-port-in-use`, or a SysError.
 */
function openSockets(options: DataPlaneThreadOptions, gro: boolean): UdpSocketPair[] {
  const { bindAddresses = Object.values(ANY_ADDRESS) } = options;
  const pairs: UdpSocketPair[] = [];
  try {
    for (const address of bindAddresses) {
      const port = pairs[0]?.port ?? options.udpPort;
      try {
        pairs.push(UdpSocketPair.open({ port, address, gro }));
      } catch (error) {
        // Tolerate a kernel without this address family, such as one booted with ipv6.disable=1.
        if (errorCode(error) !== 'EAFNOSUPPORT' || bindAddresses.length === 1) throw error;
        log.info('IPv6 is not available on this host; connecting to peers over IPv4 only');
      }
    }
    return pairs;
  } catch (error) {
    for (const pair of pairs) pair.close();
    throw error;
  }
}

function openLoop(
  ciphers: Pick<DataPlaneLoopDeps, 'secretbox' | 'aesGcm' | 'chaCha' | 'aegis'>,
  offloads: OffloadStateTracker,
): DataPlaneLoop {
  const udpSockets = openSockets(start.options, offloads.isEnabled('udp-gro'));
  const liveness = new LoopLivenessTimestamp(start.loopTimestamp);
  try {
    const loop = new DataPlaneLoop(start.options, {
      ...ciphers,
      udpSockets,
      offloads,
      wakeEventFd: new EventFd(start.wakeFd),
      nextCommand,
      report,
      markAlive: (nowMs) => liveness.markAlive(nowMs),
      log,
    });
    liveness.markAlive(performance.now());
    const { tapName } = loop;
    const libraries = [ciphers.secretbox, ciphers.aesGcm, ciphers.chaCha, ciphers.aegis];
    const names = new Set(libraries.flatMap((made) => made?.libraryName ?? []));
    const cryptoLibrary = [...names].join(', ');
    report({
      type: 'ready',
      tapName,
      port: udpSockets[0]?.port ?? 0,
      cryptoLibrary,
      offloads: offloads.status(),
    });
    return loop;
  } catch (error) {
    for (const pair of udpSockets) pair.close();
    throw error;
  }
}

async function run(): Promise<void> {
  try {
    const loop = await open();
    const code = setThreadNice(DATA_NICE);
    if (code !== null) log.debug('failed to raise the priority of the data plane thread', { code });
    requestShortTimeSlice(TIME_SLICE_NS);
    loop.run();
  } catch (error) {
    report({ type: 'start-failed', code: errorCode(error), text: errorText(error) });
  }
  // The message port is the last handle that keeps this worker thread alive, so closing it ends the
  // thread.
  start.messagePort.close();
}

void run();
