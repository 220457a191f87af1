/**
 * Messages of the Container Runtime Interface, by which the kubelet talks to the runtime, as far as
 * they tell which pods run on a node and where their network namespaces are.
 * Source: kubernetes/cri-api pkg/apis/runtime/v1/api.proto; `info` as containerd and CRI-O fill it.
 */
import { z } from 'zod';
import { encodeMessage, Message } from './protobuf.js';
import type { Sandbox } from './sandbox.js';

export const RUNTIME_SERVICE = 'runtime.v1.RuntimeService';

/** The state of a running sandbox is 0, so the filter is an empty message. */
export const runningSandboxes = (): Uint8Array =>
  encodeMessage([1, encodeMessage([2, new Uint8Array()])]);

/** Without their network namespaces. */
export const decodeSandboxes = (bytes: Uint8Array): readonly Omit<Sandbox, 'netns'>[] =>
  new Message(bytes).messages(1).map((sandbox) => {
    const metadata = sandbox.message(2);
    return {
      id: sandbox.text(1),
      annotations: sandbox.map(6),
      name: metadata.text(1),
      uid: metadata.text(2),
      namespace: metadata.text(3),
    };
  });

/** With `info`. */
export const sandboxStatus = (id: string): Uint8Array => encodeMessage([1, id], [2, true]);

const infoSchema = z.object({
  runtimeSpec: z.object({
    linux: z.object({
      namespaces: z.array(z.object({ type: z.string(), path: z.string().optional() })),
    }),
  }),
});

/**
 * @returns the path on the host; null: the pod uses the host's network, or the runtime hides it.
 */
export function decodeNetns(bytes: Uint8Array): string | null {
  const text = new Message(bytes).map(2).get('info') ?? '{}';
  const { data } = infoSchema.safeParse(JSON.parse(text));
  const namespaces = data?.runtimeSpec.linux.namespaces ?? [];
  return namespaces.find(({ type }) => type === 'network')?.path || null;
}

/** With `info`. */
export const runtimeStatus = (): Uint8Array => encodeMessage([1, true]);
