// The JSON form of typed messages. A sender may leave out any field that has its default value.

/** Bytes in padded base64. */
export type Base64 = string;

export interface TaskMessage {
  ringbolt: "task";
  id?: string;
  kind?: string;
  input?: Base64;
  capabilities?: string[];
  deadline_unix_millis?: number | null;
}

export interface TaskResultMessage {
  ringbolt: "task_result";
  task_id?: string;
  status?: "unknown" | "succeeded" | "failed" | "cancelled";
  output?: Base64;
  error?: string | null;
  duration_micros?: number;
}

export interface CoordinationMessage {
  ringbolt: "coordination";
  sender?: string;
  action?: string;
  topic?: string;
  round?: number;
  participants?: string[];
  data?: Base64;
}

export interface HeartbeatMessage {
  ringbolt: "heartbeat";
  agent?: string;
  sequence?: number;
  load?: number;
  active_tasks?: number;
  sent_unix_millis?: number;
}

export interface JsonMessage {
  ringbolt: "json";
  value: unknown;
}

export interface BatchMessage {
  ringbolt: "batch";
  messages: Exclude<TypedMessage, { ringbolt: "batch" }>[];
}

export type TypedMessage =
  TaskMessage | TaskResultMessage | CoordinationMessage | HeartbeatMessage | JsonMessage | BatchMessage;
