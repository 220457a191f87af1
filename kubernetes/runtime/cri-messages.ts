/**
 * Encodes and decodes the Container Runtime Interface (CRI) messages that are needed to list a
 * node's pods and find their network namespaces.
 * Source: kubernetes/cri-api pkg/apis/runtime/v1/api.proto; the `info` field as containerd and
 * CRI-O populate it.
 */
import * as z from 'zod';
import { encodeProtobuf, ProtobufMessage } from './protobuf.js';
import type { Sandbox } from './sandbox.js';

export const RUNTIME_SERVICE = 'runtime.v1.RuntimeService';

/**
 * Encodes a CRI ListPodSandbox request that selects only running sandboxes. The state filter is
 * encoded as an empty message, because the wanted state (SANDBOX_READY) has the value 0 and
 * protobuf omits zero values.
 */
export const encodeListSandboxesRequest = (): Uint8Array =>
  encodeProtobuf([1, encodeProtobuf([2, new Uint8Array()])]);

/**
 * Decodes a CRI ListPodSandbox response into a list of pod sandboxes. The response does not contain
 * the paths of their network namespaces.
 */
export const decodeSandboxes = (bytes: Uint8Array): readonly Omit<Sandbox, 'netns'>[] =>
  new ProtobufMessage(bytes).messages(1).map((sandbox) => {
    const metadata = sandbox.message(2);
    return {
      id: sandbox.text(1),
      annotations: sandbox.map(6),
      name: metadata.text(1),
      uid: metadata.text(2),
      namespace: metadata.text(3),
    };
  });

/**
 * Encodes a CRI PodSandboxStatus request. The `verbose` flag is set so that the response includes
 * the `info` field, which contains the path of the pod's network namespace.
 */
export const encodeSandboxStatusRequest = (id: string): Uint8Array =>
  encodeProtobuf([1, id], [2, true]);

const infoSchema = z.object({
  runtimeSpec: z.object({
    linux: z.object({
      namespaces: z.array(z.object({ type: z.string(), path: z.string().optional() })),
    }),
  }),
});

/**
 * Extracts the network namespace path from a PodSandboxStatus response. Returns null if the pod
 * uses the host network or the runtime omits the path.
 */
export function decodeSandboxNetnsPath(bytes: Uint8Array): string | null {
  const text = new ProtobufMessage(bytes).map(2).get('info') ?? '{}';
  const { data } = infoSchema.safeParse(JSON.parse(text));
  const namespaces = data?.runtimeSpec.linux.namespaces ?? [];
  return namespaces.find(({ type }) => type === 'network')?.path || null;
}

/**
 * Encodes a CRI Status request. The `verbose` flag is set so that the response includes the
 * container runtime's configuration.
 */
export const encodeRuntimeStatusRequest = (): Uint8Array => encodeProtobuf([1, true]);
