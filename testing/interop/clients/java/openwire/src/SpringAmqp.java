import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertTrue;

import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.springframework.amqp.AmqpRejectAndDontRequeueException;
import org.springframework.amqp.core.Declarables;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.rabbit.annotation.Exchange;
import org.springframework.amqp.rabbit.annotation.Queue;
import org.springframework.amqp.rabbit.annotation.QueueBinding;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.amqp.RabbitAutoConfiguration;
import org.springframework.context.annotation.Bean;

/** An application on the AMQP starter whose only broker setting is the address. */
@ImportAutoConfiguration(RabbitAutoConfiguration.class)
public class SpringAmqp {
  private static final BlockingQueue<Object> SEEN = new LinkedBlockingQueue<>();

  static void run() throws InterruptedException {
    try (var context = SpringApplication.run(SpringAmqp.class, "--spring.rabbitmq.addresses=" + System.getenv("AMQP"),
        "--spring.main.banner-mode=off", "--logging.level.root=off")) {
      RabbitTemplate rabbit = context.getBean(RabbitTemplate.class);
      rabbit.setReplyTimeout(Checks.TIMEOUT_MS);
      List.of("a", "b").forEach(text -> rabbit.convertAndSend("work", text));
      expect("a", "b");
      rabbit.convertAndSend("news", "", "extra");
      expect("extra", "extra");
      assertEquals("ahah", rabbit.convertSendAndReceive("rpc", "ah"));
      rabbit.convertAndSend("job", "");
      expect("expired", "rejected");
      long started = System.nanoTime();
      rabbit.convertAndSend("later", "", "now", message -> {
        message.getMessageProperties().setDelayLong(500L);
        return message;
      });
      expect("now");
      assertTrue(System.nanoTime() - started > 490e6);
    }
    System.out.println("work queue, publish/subscribe, request/reply, retry and delay");
  }

  private static void expect(String... texts) throws InterruptedException {
    for (String text : texts) {
      assertEquals(text, SEEN.poll(Checks.TIMEOUT_MS, TimeUnit.MILLISECONDS));
    }
  }

  @Bean
  static Declarables retries() {
    return new Declarables(QueueBuilder.durable("job").quorum().deadLetterExchange("").deadLetterRoutingKey("wait").build(),
        QueueBuilder.durable("wait").ttl(50).deadLetterExchange("").deadLetterRoutingKey("job").build());
  }

  @RabbitListener(queuesToDeclare = @Queue("work"))
  @RabbitListener(bindings = @QueueBinding(value = @Queue, exchange = @Exchange(name = "news", type = "fanout")))
  @RabbitListener(bindings = @QueueBinding(value = @Queue("archive"), exchange = @Exchange(name = "news", type = "fanout")))
  @RabbitListener(bindings = @QueueBinding(value = @Queue("due"), exchange = @Exchange(name = "later", delayed = "true")))
  void note(String text) {
    SEEN.add(text);
  }

  @RabbitListener(queuesToDeclare = @Queue("rpc"))
  String echo(String request) {
    return request + request;
  }

  @RabbitListener(queues = "job")
  void failOnce(Message job) {
    var deaths = job.getMessageProperties().getXDeathHeader();
    if (deaths == null) {
      throw new AmqpRejectAndDontRequeueException("the first attempt fails");
    }
    deaths.forEach(death -> SEEN.add(death.get("reason")));
  }
}
