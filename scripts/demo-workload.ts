/**
 * The workloads of the demo. They replace ping and iperf3, which many machines lack.
 *
 *   serve            echoes UDP datagrams, and replies to a TCP stream with its length
 *   measure ADDRESS  prints the RTT to that server and the TCP throughput
 *   trickle ADDRESS  sends about 20 Mbit/s until it is killed, so that the dashboard shows traffic
 */
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { connect, createServer } from 'node:net';

const PORT = 5201;
const PROBES = 5;
const PROBE_TIMEOUT_MS = 500;
/**
 * Maximum number of UDP probes that may go unanswered before the demo fails. A few are normally
 * lost while the server is starting.
 */
const MAX_LOST_PROBES = 40;
const STREAM_MS = 3_000;
const CHUNK = Buffer.alloc(256 * 1024);

function serve(): void {
  const echo = createSocket('udp4');
  echo.on('message', (datagram, { port, address }) => echo.send(datagram, port, address));
  const sink = createServer({ allowHalfOpen: true }, (socket) => {
    socket.on('end', () => socket.end(`${socket.bytesRead}`)).resume();
  });
  // Bind the UDP socket last, so that a client that receives an echo knows that the TCP port is
  // open too.
  sink.listen(PORT, '0.0.0.0', () => echo.bind(PORT));
}

async function medianRttMs(address: string): Promise<number> {
  const socket = createSocket('udp4');
  const samples: number[] = [];
  for (let sent = 0; samples.length < PROBES; sent++) {
    if (sent - samples.length > MAX_LOST_PROBES) throw new Error(`no reply from ${address}`);
    const startedMs = performance.now();
    socket.send(`${sent}`, PORT, address);
    const signal = AbortSignal.timeout(PROBE_TIMEOUT_MS);
    const [reply] = await once(socket, 'message', { signal }).catch(() => []);
    if (`${reply}` === `${sent}`) samples.push(performance.now() - startedMs);
  }
  socket.close();
  return samples.sort((a, b) => a - b)[Math.floor(PROBES / 2)] as number;
}

async function megabitsPerSecond(address: string): Promise<number> {
  const socket = connect(PORT, address);
  await once(socket, 'connect');
  const startedMs = performance.now();
  while (performance.now() - startedMs < STREAM_MS) {
    if (!socket.write(CHUNK)) await once(socket, 'drain');
  }
  const [receivedBytes] = await once(socket.end(), 'data');
  return (Number(`${receivedBytes}`) * 8) / 1000 / (performance.now() - startedMs);
}

const [role, address = ''] = process.argv.slice(2);
if (role === 'serve') {
  serve();
} else if (role === 'measure') {
  console.log(`Round trip:  ${(await medianRttMs(address)).toFixed(2)} ms`);
  const rate = (await megabitsPerSecond(address)).toFixed(0);
  console.log(`Throughput:  ${rate} Mbit/s (one TCP stream; both hosts share this machine's CPUs)`);
} else {
  const socket = connect(PORT, address);
  setInterval(() => socket.writableNeedDrain || socket.write(CHUNK), 100);
}
