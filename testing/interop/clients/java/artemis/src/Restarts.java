import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertTrue;

import jakarta.jms.Destination;
import jakarta.jms.Queue;
import jakarta.jms.Topic;
import jakarta.jms.XAJMSContext;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;
import org.apache.activemq.artemis.jms.client.ActiveMQDestination;
import org.apache.activemq.artemis.ra.inflow.ActiveMQActivationSpec;

/** Message-driven beans that stay deployed while the broker, or each node of a cluster, is killed and restarted. */
final class Restarts {
  static final Map<String, Main.Case> CASES = Map.of(
    "queue", () -> interrupted(Queue.class, "restart.queue", true),
    "queue without XA", () -> interrupted(Queue.class, "restart.plain", false),
    "durable", () -> interrupted(Topic.class, "restart.durable", true),
    "topic", Restarts::topic, "prepared", Restarts::prepared);

  private static final int COUNT = 30;
  private static final int POLL_MS = 200;

  /** The driver deletes the file when the broker is back. */
  private static void restartBroker() throws Exception {
    Path request = Files.createFile(Path.of("restart"));
    while (Files.exists(request)) {
      Thread.sleep(POLL_MS);
    }
  }

  /** The kill finds beans at work. No message is lost, and with XA each commits once. */
  private static void interrupted(Class<?> type, String name, boolean usesXa) throws Exception {
    var working = new CountDownLatch(1);
    var restarted = new CountDownLatch(1);
    Container.Bean waiting = (message, transaction) -> {
      working.countDown();
      restarted.await();
      return Container.Ending.TRY_COMMIT;
    };

    Destination destination = type == Topic.class ? ActiveMQDestination.createTopic(name) : ActiveMQDestination.createQueue(name);
    try (var container = new Container()) {
      ActiveMQActivationSpec spec = container.spec(type, name);
      if (type == Topic.class) {
        spec.setSubscriptionDurability("Durable");
        spec.setClientID("shop");
        spec.setSubscriptionName("restarts");
      }

      try (var bean = container.deploy(spec, usesXa, waiting)) {
        Beans.send(destination, Beans.range(0, COUNT));
        assertTrue(working.await(Main.TIMEOUT_MS, TimeUnit.MILLISECONDS));
        restartBroker();
        restarted.countDown();

        Beans.send(destination, Beans.range(COUNT, 2 * COUNT));
        if (usesXa) {
          assertEquals(Beans.range(0, 2 * COUNT), bean.take(2 * COUNT));
        } else {
          takeWithRepeats(bean, Beans.range(0, 2 * COUNT));
        }
      }
    }
  }

  private static void takeWithRepeats(Container.Deployment bean, List<Integer> numbers) throws InterruptedException {
    Set<Integer> missing = new TreeSet<>(numbers);
    while (!missing.isEmpty()) {
      missing.removeAll(bean.take(1));
    }
    bean.ignore(numbers::contains);
  }

  /** A non-durable bean subscribes again by itself, and its sessions still share one subscription. */
  private static void topic() throws Exception {
    Topic topic = ActiveMQDestination.createTopic("restart.topic");
    var subscribed = new CountDownLatch(1);
    Container.Bean signalling = (message, transaction) -> {
      subscribed.countDown();
      return Container.Ending.TRY_COMMIT;
    };

    try (var container = new Container(); var bean = container.deploy(container.spec(Topic.class, "restart.topic"), true, signalling)) {
      restartBroker();

      bean.ignore(number -> number < 0);
      for (int waited = 0; !subscribed.await(POLL_MS, TimeUnit.MILLISECONDS); waited += POLL_MS) {
        assertTrue("the bean has not subscribed again", waited < Main.TIMEOUT_MS);
        Beans.send(topic, List.of(-1));
      }

      Beans.send(topic, Beans.range(0, COUNT));
      assertEquals(Beans.range(0, COUNT), bean.take(COUNT));
    }
  }

  /** Prepared deliveries survive, and only the one that is rolled back returns to the bean. */
  private static void prepared() throws Exception {
    Queue queue = ActiveMQDestination.createQueue("restart.prepared");
    Container.Bean preparing = (message, transaction) -> message.getJMSRedelivered() ? Container.Ending.TRY_COMMIT : Container.Ending.STAY_PREPARED;

    try (var container = new Container(); var bean = container.deploy(container.spec(Queue.class, "restart.prepared"), true, preparing)) {
      Beans.send(queue, List.of(1, 1));
      assertEquals(List.of(1, 1), bean.take(2));
      restartBroker();

      try (XAJMSContext context = Main.core("").createXAContext()) {
        XAResource resource = context.getXAResource();
        Xid[] prepared = resource.recover(XAResource.TMSTARTRSCAN);
        assertEquals(2, prepared.length);

        resource.commit(prepared[0], false);
        resource.rollback(prepared[1]);
      }
      assertEquals(List.of(1), bean.take(1));
    }
    Beans.assertEmpty(queue);
  }
}
