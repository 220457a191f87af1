/** Parts of API objects that several components read. */
import { z } from 'zod';

/** The kubelet's own name for a pod that no API server gave it: an annotation. */
export const STATIC_POD_UID = 'kubernetes.io/config.mirror';
/** How the API server makes UIDs; those of the kubelet are digests. */
const API_UID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i;

/**
 * By which the container runtime knows a pod. Whoever may create pods can write the annotation as
 * well, so it never stands for the UID, or for `NAMESPACE/NAME`, of another pod.
 */
export function runtimeUidOf(uid: string, annotation: unknown): string {
  const isStatic =
    typeof annotation === 'string' && !API_UID.test(annotation) && !annotation.includes('/');
  return isStatic ? annotation : uid;
}

/** `status.conditions` */
export const conditions = z
  .array(
    z.object({
      type: z.string(),
      status: z.string(),
      reason: z.string().nullish(),
      message: z.string().nullish(),
    }),
  )
  .nullish();
