/**
 * Sends a probe frame from the kernel through the TAP device to the data plane: an ARP announcement
 * of the address 0.0.0.0, which concerns nobody. It enters at the device itself, so that no
 * workload sees it.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { SleeveOverlay } from '../../fastdp/io/sleeve-overlay.js';
import { sendGratuitousArp } from '../../sys/ethernet/arp.js';

const ATTEMPTS = 50;
const POLL_MS = 20;
const NO_ADDRESS = 0;

/** @returns whether the data plane took a frame within a second. */
export async function probeDevice(overlay: SleeveOverlay): Promise<boolean> {
  try {
    const before = (await overlay.status()).framesCaptured;
    sendGratuitousArp(overlay.tapName, NO_ADDRESS);
    for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
      if ((await overlay.status()).framesCaptured > before) return true;
      await sleep(POLL_MS);
    }
  } catch {
    // The device is down or missing, or the data plane hangs: not ready in any case.
  }
  return false;
}
