/**
 * Entry point of the data plane's thread: opens the device and the sockets, reports the result, and
 * runs the loop until the `close` command. It never returns to the event loop while it runs, so it
 * reads commands from the message port itself.
 */
// The global of this name is a getter, which each round would call.
import { performance } from 'node:perf_hooks';
import { type MessagePort, receiveMessageOnPort, workerData } from 'node:worker_threads';
import { errorCode, errorText, WeaveError } from '../../core/errors.js';
import { relayLogger } from '../../core/log.js';
import { loadAead, loadAegis } from '../../sys/crypto/load-aead.js';
import { loadSecretbox } from '../../sys/crypto/secretbox.js';
import { EventFd } from '../../sys/eventfd.js';
import { enterNetns } from '../../sys/netns.js';
import { askShortTurns, preferThisThread } from '../../sys/scheduling.js';
import { ANY_ADDRESS, UdpPair } from '../../sys/udp/udp-pair.js';
import { DataPlaneLoop, type LoopModules } from './data-plane-loop.js';
import { LoopLiveness } from './loop-liveness.js';
import type { Command, Report, SleeveOptions } from './messages.js';
import { selfTest } from './offload-self-test.js';
import { Offloads, PASSED } from './offloads.js';
import { Gate } from './thread-gate.js';

/** What the main thread hands over at start. */
export interface WorkerStart {
  readonly options: SleeveOptions;
  readonly port: MessagePort;
  readonly wakeFd: number;
  readonly liveness: SharedArrayBuffer;
  /** Opens when device and sockets may be opened. */
  readonly gate: SharedArrayBuffer;
}

/** The shortest time slice that the kernel grants. A round takes less, and packets are waiting. */
const TURN_NANOSECONDS = 100_000;

/**
 * With ordinary priority next to many busy threads, the TAP device's queue of 1,000 frames is
 * always full and drops frames, as it has no back-pressure: TCP streams stall for seconds. The
 * kernel's own network processing has priority over all threads anyway.
 */
const DATA_NICE = -10;

const start = workerData as WorkerStart;
const report = (message: Report): void => start.port.postMessage(message);

const log = relayLogger((level, text, fields) => report({ type: 'log', level, text, fields }));

function testOffloads(offloads: Offloads): () => void {
  if (start.options.offloadsTested === true) {
    for (const { name } of offloads.status()) offloads.confirm(name, PASSED);
    return () => {};
  }
  const end = selfTest(offloads);
  for (const { name, reason, failed } of offloads.status()) {
    if (failed) log.warn('offload failed the self-test and is disabled', { offload: name, reason });
  }
  return end;
}

/** @throws {WeaveError} with a text for the user. */
async function open(): Promise<DataPlaneLoop> {
  const { options } = start;
  const ciphers = { secretbox: await loadSecretbox(), aead: loadAead(), aegis: loadAegis() };
  if (options.netnsPath !== undefined) enterNetns(options.netnsPath);
  const offloads = new Offloads(options.disabled);
  const endTest = testOffloads(offloads);
  try {
    if (!new Gate(start.gate).pass()) {
      throw new WeaveError('start-cancelled', 'cancelled: the host could not be set up');
    }
    return openLoop(ciphers, offloads);
  } finally {
    endTest();
  }
}

/** @throws {WeaveError} `udp-port-in-use`, or SysError */
function openSockets(options: SleeveOptions, gro: boolean): UdpPair[] {
  const { addresses = Object.values(ANY_ADDRESS), socketBufferBytes: bufferBytes } = options;
  const buffers = bufferBytes === undefined ? {} : { bufferBytes };
  const pairs: UdpPair[] = [];
  try {
    for (const address of addresses) {
      const port = pairs[0]?.port ?? options.port;
      try {
        pairs.push(UdpPair.open({ port, address, gro, ...buffers }));
      } catch (error) {
        // The kernel lacks the family, as with ipv6.disable=1.
        if (errorCode(error) !== 'EAFNOSUPPORT' || addresses.length === 1) throw error;
        log.info('this host has no IPv6: it reaches others over IPv4 only');
      }
    }
    return pairs;
  } catch (error) {
    for (const pair of pairs) pair.close();
    throw error;
  }
}

function openLoop(
  ciphers: Pick<LoopModules, 'secretbox' | 'aead' | 'aegis'>,
  offloads: Offloads,
): DataPlaneLoop {
  const udp = openSockets(start.options, offloads.enabled('udp-gro'));
  const liveness = new LoopLiveness(start.liveness);
  try {
    const loop = new DataPlaneLoop(start.options, {
      ...ciphers,
      udp,
      offloads,
      wake: new EventFd(start.wakeFd),
      // Whole milliseconds: a fraction would make an object of every time that is handed on.
      nowMs: () => Math.floor(performance.now()),
      nextCommand: () => receiveMessageOnPort(start.port)?.message as Command | undefined,
      report,
      beat: (nowMs) => liveness.beat(nowMs),
      log,
    });
    liveness.beat(performance.now());
    const { tapName } = loop;
    const libraries = [ciphers.secretbox, ciphers.aead, ciphers.aegis];
    const cryptoLibrary = libraries.flatMap((made) => made?.library ?? []).join(', ');
    report({
      type: 'ready',
      tapName,
      port: udp[0]?.port ?? 0,
      cryptoLibrary,
      offloads: offloads.status(),
    });
    return loop;
  } catch (error) {
    for (const pair of udp) pair.close();
    throw error;
  }
}

async function run(): Promise<void> {
  try {
    const loop = await open();
    const code = preferThisThread(DATA_NICE);
    if (code !== null) log.debug('could not raise the priority of the data plane', { code });
    askShortTurns(TURN_NANOSECONDS);
    loop.run();
  } catch (error) {
    report({ type: 'start-failed', code: errorCode(error), text: errorText(error) });
  }
  // The last open handle: the thread ends.
  start.port.close();
}

void run();
