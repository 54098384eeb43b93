import static org.junit.Assert.assertEquals;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;

/** Runs one check against the broker whose Core and AMQP addresses are in the variables OPENWIRE and AMQP. A failure exits with 1. */
public final class Main {
  static final int TIMEOUT_MS = Integer.getInteger("wait", 120_000);
  static final String CORE = System.getenv("OPENWIRE");
  static final String AMQP = System.getenv("AMQP");

  interface Case {
    void run() throws Exception;
  }

  /** The argument is the name of the check. */
  public static void main(String[] arguments) {
    try {
      switch (arguments[0]) {
        case "beans" -> runAll(Beans.CASES);
        case "restarts" -> runAll(Restarts.CASES);
        case "addresses" -> runAll(Addresses.CASES);
        default -> throw new IllegalArgumentException("unknown check " + arguments[0]);
      }
    } catch (RuntimeException | AssertionError failure) {
      failure.printStackTrace();
      System.exit(1);
    }
    System.exit(0);
  }

  private static void runAll(Map<String, Case> cases) {
    List<String> failed = new ArrayList<>();
    new TreeMap<>(cases).forEach((name, check) -> {
      try {
        check.run();
      } catch (Exception | AssertionError failure) {
        failure.printStackTrace();
        failed.add(name);
      }
    });

    assertEquals(List.of(), failed);
    System.out.println(cases.size() + " cases");
  }

  static ActiveMQConnectionFactory core(String options) {
    return new ActiveMQConnectionFactory("tcp://" + CORE + "?callTimeout=" + TIMEOUT_MS + options);
  }
}
