import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertTrue;

import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import java.io.File;
import java.util.List;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.broker.BrokerService;
import org.apache.activemq.command.ActiveMQQueue;
import org.apache.activemq.network.NetworkConnector;
import org.apache.activemq.util.Wait;

/** Drains a Classic broker with KahaDB through its network connector. The driver has limited the target's queue "full". */
final class ClassicDrain {
  /** Several times the connector's prefetch, which a blocked queue would use up. */
  private static final int COUNT = 5000;
  /** The full queue gets its consumer only after all others have arrived. */
  private static final List<String> QUEUES = List.of("audit", "orders.eu", "Consumer.A.VirtualTopic.T", "Consumer.B.VirtualTopic.T", "full");

  static void run(File directory) throws Exception {
    var classic = new BrokerService();
    classic.setUseJmx(false);
    classic.setUseShutdownHook(false);
    classic.setDataDirectoryFile(directory);
    classic.start();
    fill(new ActiveMQConnectionFactory(classic.getVmConnectorURI()));
    NetworkConnector connector = classic.addNetworkConnector("static:(" + Checks.OPENWIRE + ")");
    connector.setStaticBridge(true);
    connector.addStaticallyIncludedDestination(new ActiveMQQueue(">"));
    classic.startNetworkConnector(connector, null);

    Session target = Checks.session(Checks.openWire(""));
    for (String name : QUEUES) {
      var queue = new ActiveMQQueue(name);
      MessageConsumer consumer = target.createConsumer(queue);
      for (int i = 0; i < COUNT; i++) {
        assertEquals(name, body(i), Checks.receiveText(consumer));
      }
      var left = classic.getDestination(queue).getDestinationStatistics().getMessages();
      assertTrue(name + " is not empty on Classic", Wait.waitFor(() -> left.getCount() == 0, Checks.TIMEOUT_MS, 50));
      target.createProducer(queue).send(target.createTextMessage("end"));
      assertEquals("end", Checks.receiveText(consumer));
    }
    classic.stop();
    System.out.println(QUEUES.size() + " queues of " + COUNT + " messages arrived once and in order, one of them full");
  }

  /** The queues get copies with the same message id, as those of a virtual topic do. */
  private static void fill(ConnectionFactory factory) throws JMSException {
    try (Connection connection = factory.createConnection()) {
      Session session = connection.createSession(true, Session.SESSION_TRANSACTED);
      MessageProducer producer = session.createProducer(session.createQueue(String.join(",", QUEUES)));
      for (int i = 0; i < COUNT; i++) {
        producer.send(session.createTextMessage(body(i)));
      }
      session.commit();
    }
  }

  private static String body(int number) {
    return number + " ".repeat(1000);
  }
}
