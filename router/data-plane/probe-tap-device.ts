/**
 * Checks that frames pass from the kernel through the TAP device to the data plane. The probe is a
 * harmless gratuitous ARP for 0.0.0.0. It is sent directly on the TAP device, so no workload sees
 * it.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.js';
import { sendGratuitousArp } from '../../lib/sys/ethernet/arp.js';

const ATTEMPTS = 50;
const POLL_MS = 20;
const NO_ADDRESS = 0;

/**
 * Tests the TAP device by sending a frame through it. Returns true if the data plane receives any
 * frame from the device within about a second.
 */
export async function probeTapDevice(sleeve: SleeveTransport): Promise<boolean> {
  try {
    const before = (await sleeve.status()).framesCaptured;
    sendGratuitousArp(sleeve.tapName, NO_ADDRESS);
    for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
      if ((await sleeve.status()).framesCaptured > before) return true;
      await sleep(POLL_MS);
    }
  } catch {
    // The device is down or missing, or the data plane is hung. In each case the probe fails.
  }
  return false;
}
