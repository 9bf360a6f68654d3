import aft.v1.AftGrpc;
import aft.v1.AftGrpc.AftBlockingStub;
import aft.v1.AftOuterClass.Change;
import aft.v1.AftOuterClass.CommitRequest;
import aft.v1.AftOuterClass.Entry;
import aft.v1.AftOuterClass.GetRequest;
import aft.v1.AftOuterClass.PutRequest;
import aft.v1.AftOuterClass.StartRequest;
import com.google.protobuf.ByteString;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Status.Code;
import io.grpc.StatusRuntimeException;
import java.util.Set;
import java.util.concurrent.TimeUnit;

/** Counts an event once, however often this program runs for it. The arguments are HOST:PORT and EVENT. */
public final class Count {
  private static final int TRIES_MAX = 20;
  private static final int DEADLINE_S = 30;
  private static final Set<Code> MAY_PASS = Set.of(Code.ABORTED, Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED);

  /** One attempt at the transaction. Returns the new count. */
  private static long count(AftBlockingStub aft, String event) {
    String attempt = aft.start(StartRequest.newBuilder().setId(event).build()).getAttempt();
    Entry found = aft.get(GetRequest.newBuilder().setAttempt(attempt).addKeys("visits").build()).getEntries(0);
    long visits = 1 + (found.hasValue() ? Long.parseLong(found.getValue().toStringUtf8()) : 0);
    ByteString value = ByteString.copyFromUtf8(Long.toString(visits));
    Change change = Change.newBuilder().setKey("visits").setValue(value).build();
    aft.put(PutRequest.newBuilder().setAttempt(attempt).addChanges(change).build());
    aft.commit(CommitRequest.newBuilder().setAttempt(attempt).build());
    return visits;
  }

  /** The id makes each retry safe: if an earlier attempt has taken effect, the start says so. */
  private static String countOnce(AftBlockingStub aft, String event) throws InterruptedException {
    for (int tries = 1; ; tries++) {
      try {
        return "visits: " + count(aft.withDeadlineAfter(DEADLINE_S, TimeUnit.SECONDS), event);
      } catch (StatusRuntimeException error) {
        Code code = error.getStatus().getCode();
        if (code == Code.ALREADY_EXISTS) {
          return "counted before";
        }
        if (!MAY_PASS.contains(code) || tries == TRIES_MAX) {
          throw error;
        }
        Thread.sleep((long) (Math.random() * 100 * tries));
      }
    }
  }

  public static void main(String[] arguments) throws InterruptedException {
    ManagedChannel channel = ManagedChannelBuilder.forTarget(arguments[0]).usePlaintext().build();
    try {
      System.out.println(countOnce(AftGrpc.newBlockingStub(channel), arguments[1]));
    } finally {
      channel.shutdownNow();
    }
  }
}
