/**
 * Prints where the data plane's packet buffers, a cipher's call list and the trampoline are, as two
 * lines of JSON: one for the main thread, and one for a worker like the data plane's.
 */
import { isMainThread, Worker } from 'node:worker_threads';
import { koffi, spyOnNativeCalls } from './native-call-spy.ts';

const layout = { packets: 0, callList: 0, trampoline: 0 };
export type AddressLayout = typeof layout;

spyOnNativeCalls((callee, args) => {
  if (typeof callee !== 'bigint') return;
  layout.trampoline = Number(callee);
  // The other arguments are small counts.
  layout.callList = Math.max(...args.map(Number));
});
const { UdpPort } = await import('../../../../fastdp/io/udp-port.ts');
const { loadAesGcmBackend } = await import('../../../../lib/sys/crypto/load-aead.ts');

layout.packets = Number(koffi.address(new UdpPort([]).sendBuffer));
loadAesGcmBackend();
console.log(JSON.stringify(layout));
if (isMainThread) new Worker(new URL(import.meta.url));
