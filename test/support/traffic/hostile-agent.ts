/**
 * Malicious peer that knows the password and tries to exhaust a router's resources. The lab runs it
 * in a network namespace, and it prints {sessions, messages} as JSON when it finishes.
 *
 *   VERB HOST PORT PASSWORD MILLISECONDS
 *
 *   strangers    opens 1,000 sockets that stay idle or trickle single bytes
 *   partial      starts a 10 MiB message on each session and never finishes it
 *   topology     repeatedly announces 9,000 peers with 100 links each
 *   invented     announces 9,000 fake peers in a single message
 *   surrogates   sends gossip, broadcasts and unicasts on 10,000 unknown channels
 *   control      floods overlay control messages and unknown tags
 *   deaf         opens sessions that never read, and floods them from another session
 *   churn        opens and closes sessions continuously
 */
import { connect, type Socket } from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';
import { concatBytes, encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { systemRandom } from '../../../lib/sys/random.ts';
import { CONTROL_TAG, encodeGossip } from '../../../mesh/gossip/control-message.ts';
import { Connection } from '../../../mesh/peer/connection.ts';
import { encodeTopology } from '../../../mesh/topology/legacy-topology-codec.ts';
import { membersOf } from '../members.ts';
import { entry, link, linkMap } from '../topology.ts';

const [verb = '', host = '', portText = '', password = '', millisecondsText = ''] =
  process.argv.slice(2);
const port = Number(portText);
const endMs = performance.now() + Number(millisecondsText);
const count = { sessions: 0, messages: 0 };
let nextName = 0x0200_0000_0000;

function openSocket(): Promise<Socket | null> {
  return new Promise((resolve) => {
    const socket = connect({ host, port });
    socket.once('connect', () => resolve(socket));
    socket.on('error', () => resolve(null));
  });
}

/** A session that performs the Weave Net 2 handshake and then sends arbitrary messages. */
class Session {
  readonly name = nextName++ as PeerName;
  readonly #socket: Socket;
  readonly #connection: Connection;
  #admitted = false;
  open = true;

  private constructor(socket: Socket) {
    this.#socket = socket;
    this.#connection = new Connection(
      {
        connId: 1,
        remoteAddr: `${host}:${port}`,
        localAddr: `${socket.localAddress}:${socket.localPort}`,
        outbound: true,
        identity: {
          name: this.name,
          nickname: '\x1b[31mhostile\nname',
          uid: systemRandom.uint64(),
          shortId: 1,
        },
        credentials: membersOf(this.name, encodeUtf8(password)),
        minVersion: 2,
        // Use protocol version 2, which requires only the password.
        maxVersion: 2,
        trustsRemote: false,
        transportNames: ['sleeve'],
        ciphers: ['nacl'],
        extraFeatures: {},
      },
      { random: systemRandom },
    );
  }

  static async begin(): Promise<Session | null> {
    const socket = await openSocket();
    if (socket === null) return null;
    const session = new Session(socket);
    socket.on('close', () => {
      session.open = false;
    });
    socket.on('data', (chunk: Uint8Array) => {
      session.#connection.handleBytes(chunk, performance.now());
      session.#pump();
    });
    session.#connection.start(performance.now());
    session.#pump();
    for (let i = 0; i < 500 && !session.#admitted && session.open; i++) await delay(10);
    if (!session.#admitted) {
      socket.destroy();
      return null;
    }
    count.sessions++;
    return session;
  }

  /** Sends a message, and waits up to 500 ms if the socket buffer is full. */
  async say(tag: number, payload: Uint8Array): Promise<void> {
    if (!this.open || !this.#connection.send(tag, payload)) return;
    count.messages++;
    if (this.#pump()) return;
    await Promise.race([new Promise((go) => this.#socket.once('drain', go)), delay(500)]);
  }

  /** Writes raw bytes to the socket, bypassing message framing. */
  raw(bytes: Uint8Array): void {
    if (this.open) this.#socket.write(bytes);
  }

  stopReading(): void {
    this.#socket.pause();
  }

  end(): void {
    this.#socket.destroy();
  }

  /** Executes the connection's pending actions. Returns false if the socket buffer is full. */
  #pump(): boolean {
    let free = true;
    for (;;) {
      const action = this.#connection.pollAction();
      if (action === null) return free;
      if (action.type === 'write') free = this.#socket.write(action.bytes);
      else if (action.type === 'closed') this.#socket.destroy();
      else if (action.type === 'introduced') {
        this.#admitted = true;
        this.#connection.admit(performance.now());
      }
    }
  }
}

async function sessions(wanted: number): Promise<Session[]> {
  const made: Session[] = [];
  while (made.length < wanted && performance.now() < endMs) {
    const session = await Session.begin();
    if (session === null) break;
    made.push(session);
  }
  return made;
}

/** Calls `act` repeatedly until the deadline, periodically yielding to the event loop. */
async function untilEnd(act: (round: number) => Promise<void>): Promise<void> {
  for (let round = 0; performance.now() < endMs; round++) {
    await act(round);
    if (round % 64 === 0) await delay(1);
  }
}

async function strangers(): Promise<void> {
  const sockets = await Promise.all(Array.from({ length: 1000 }, openSocket));
  const header = encodeUtf8('weave');
  await untilEnd(async (round) => {
    for (const [index, socket] of sockets.entries()) {
      if (index % 2 === 0 && round < header.length)
        socket?.write(header.subarray(round, round + 1));
      if (socket === null || socket.destroyed) sockets[index] = await openSocket();
    }
    await delay(100);
  });
  for (const socket of sockets) socket?.destroy();
}

async function partial(): Promise<void> {
  const all = await sessions(100);
  const start = concatBytes(Uint8Array.of(0, 0xa0, 0, 0), new Uint8Array(9 * 1024 * 1024));
  for (const session of all) session.raw(start);
  await delay(Math.max(0, endMs - performance.now()));
}

async function topology(): Promise<void> {
  const [session] = await sessions(1);
  const PEERS = 9_000;
  const PER_MESSAGE = 500;
  await untilEnd(async (round) => {
    const first = (round * PER_MESSAGE) % PEERS;
    const peers = Array.from({ length: PER_MESSAGE }, (_, p) => {
      const links = Array.from({ length: 100 }, (_, i) => link(1 + ((first + p + i * 7) % PEERS)));
      const connections = linkMap([...links, link(session?.name ?? 0)]);
      return entry(1 + first + p, { version: BigInt(round + 1), connections });
    });
    // Unreachable peers are garbage-collected, so link this peer's own entry to the fake ones.
    const own = entry(session?.name ?? 0, {
      version: BigInt(round + 1),
      connections: linkMap(Array.from({ length: 9_000 }, (_, i) => link(i + 1))),
    });
    const payload = encodeTopology([own, ...peers]);
    const source = session?.name as PeerName;
    await session?.say(CONTROL_TAG.gossip, encodeGossip({ channel: 'topology', source, payload }));
    // Broadcast from thousands of sources, each of which needs its own broadcast route.
    for (let i = 0; i < 50; i++) {
      const from = (1 + ((round * 50 + i) % PEERS)) as PeerName;
      const message = { channel: 'words', source: from, payload: encodeUtf8(`${round} ${i}`) };
      await session?.say(CONTROL_TAG.gossipBroadcast, encodeGossip(message));
    }
  });
}

async function invented(): Promise<void> {
  const [session] = await sessions(1);
  const source = session?.name as PeerName;
  const name = (i: number): number => 0x0100_0000_0000 + (i % 9_000);
  const peers = Array.from({ length: 9_000 }, (_, i) => {
    const links = [1, 2, 3, 4, 5, 6, 7].map((step) => link(name(i + step)));
    return entry(name(i), { connections: linkMap([...links, link(source)]) });
  });
  const links = peers.map((peer) => link(peer.name));
  const own = entry(source, { version: 2n ** 40n, connections: linkMap(links) });
  const payload = encodeTopology([own, ...peers]);
  await session?.say(CONTROL_TAG.gossip, encodeGossip({ channel: 'topology', source, payload }));
  await delay(Math.max(0, endMs - performance.now()));
}

async function surrogates(): Promise<void> {
  const [session] = await sessions(1);
  const source = session?.name as PeerName;
  await untilEnd(async (round) => {
    const channel = `channel-${round % 10_000}`;
    const payload = encodeUtf8(`${round}`.repeat(100));
    await session?.say(CONTROL_TAG.gossip, encodeGossip({ channel, source, payload }));
    await session?.say(CONTROL_TAG.gossipBroadcast, encodeGossip({ channel, source, payload }));
    const destination = (round % 2 === 0 ? 0 : source) as PeerName;
    await session?.say(
      CONTROL_TAG.gossipUnicast,
      encodeGossip({ channel, source, destination, payload }),
    );
  });
}

async function control(): Promise<void> {
  const [session] = await sessions(1);
  await untilEnd(async (round) => {
    const value = systemRandom.bytes(round % 5);
    for (const tag of [7, 1, 2, 3, 99]) await session?.say(tag, value);
    await session?.say(7, Uint8Array.of(0, 1 + (round % 4), round & 255, 0));
  });
}

async function deaf(): Promise<void> {
  const all = await sessions(60);
  const [speaker, ...listeners] = all;
  for (const listener of listeners) listener.stopReading();
  const source = speaker?.name as PeerName;
  const payload = systemRandom.bytes(4 * 1024 * 1024);
  await untilEnd(async (round) => {
    payload[round % payload.length] = round & 255;
    const channel = `channel-${round % 8}`;
    await speaker?.say(CONTROL_TAG.gossipBroadcast, encodeGossip({ channel, source, payload }));
    const destination = listeners[round % Math.max(1, listeners.length)]?.name as PeerName;
    await speaker?.say(
      CONTROL_TAG.gossipUnicast,
      encodeGossip({ channel, source, destination, payload }),
    );
  });
}

async function churn(): Promise<void> {
  await untilEnd(async () => {
    const some = await sessions(5);
    for (const session of some) session.end();
  });
}

const verbs: Readonly<Record<string, () => Promise<void>>> = {
  strangers,
  partial,
  topology,
  invented,
  surrogates,
  control,
  deaf,
  churn,
};
const chosen = verbs[verb];
if (chosen === undefined) throw new Error(`unknown verb ${verb}`);
await chosen();
process.stdout.write(`${JSON.stringify(count)}\n`, () => process.exit(0));
